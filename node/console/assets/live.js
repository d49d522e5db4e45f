// Keeps a page's data current by polling. Each request stands alone, so any replica can serve the next one.

import { redraw } from "./dom.js";

/** @import { Child } from "./dom.js" */
/** @typedef {{ title: string, view: () => Child }} Page */
/** @typedef {{ id: string, query: URLSearchParams, signal: AbortSignal }} Location */

/** A slow query runs less often, so that it occupies the server for at most a third of the time. */
const PAUSE_PER_DURATION = 2;
const PAUSE_MAX_MS = 4_000;

/** How late an update may be before the data counts as stale, although no request has failed yet. */
const OVERDUE_MS = 6_000;

/** @template T */
export class Live {
  /** @type {T | undefined} */
  data;
  /** The error of the latest attempt. `data` is then stale. @type {unknown} */
  error;
  updatedAt = 0;
  #timer = 0;
  #round = 0;
  #load;
  #intervalMs;
  #signal;

  /**
   * @param {AbortSignal} signal Ends the polling.
   * @param {number} intervalMs
   * @param {(previous: T | undefined) => Promise<T>} load
   */
  constructor(signal, intervalMs, load) {
    this.#load = load;
    this.#intervalMs = intervalMs;
    this.#signal = signal;
    document.addEventListener("visibilitychange", () => document.hidden || this.refresh(), { signal });
    this.refresh();
  }

  /** Whether there is data, but it could not be refreshed in time. */
  get isStale() {
    const isOverdue = Date.now() - this.updatedAt > this.#intervalMs + OVERDUE_MS;
    return this.data !== undefined && (Boolean(this.error) || isOverdue);
  }

  /** Loads the data now. The result of an earlier request that is still in flight is dropped. */
  async refresh() {
    clearTimeout(this.#timer);
    if (this.#signal.aborted) return;
    const [round, started] = [++this.#round, performance.now()];
    const [result] = await Promise.allSettled([this.#load(this.data)]);
    if (round !== this.#round || this.#signal.aborted) return;
    this.error = result.status === "rejected" ? result.reason : undefined;
    if (result.status === "fulfilled") [this.data, this.updatedAt] = [result.value, Date.now()];
    redraw();
    const pause = Math.min((performance.now() - started) * PAUSE_PER_DURATION, PAUSE_MAX_MS);
    const isPartial = !this.error && Reflect.get(Object(this.data), "complete") === false;
    this.#timer = window.setTimeout(
      () => document.hidden || this.refresh(),
      isPartial ? 0 : Math.max(this.#intervalMs, pause),
    );
  }
}
