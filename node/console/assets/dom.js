// Renders a description of the page into the DOM, and changes only what differs, so that a live update keeps the focus,
// the selection and what the user has typed. Strings always become text nodes: nothing here parses HTML.

/** @typedef {Record<string, unknown>} Props */
/** @typedef {{ tag: string, props: Props, children: (View | string)[] }} View */
/** @typedef {View | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | Children} Child */
/** @typedef {readonly Child[]} Children */

const SVG = "http://www.w3.org/2000/svg";

/** The props that are set as properties, because the user can change them without changing the attribute. */
const PROPERTIES = new Set(["checked", "selected"]);

/** The id of the element that had the focus when it was removed. */
let lostId = "";

/** @type {WeakMap<Node, View>} */
const rendered = new WeakMap();

/**
 * Describes an element. `tag` may have classes: "td.number". The prop `key` identifies a child among its siblings.
 * @param {string} tag
 * @param {Props} props
 * @param {Children} children
 * @returns {View}
 */
export function h(tag, props = {}, ...children) {
  const [name = "div", ...classes] = tag.split(".");
  const all = [...classes, props.class].filter(Boolean).join(" ");
  return { tag: name, props: all ? { ...props, class: all } : props, children: flatten(children) };
}

/**
 * An absent child becomes an empty text, so that its siblings keep their positions.
 * @param {Child} child
 * @returns {(View | string)[]}
 */
function flatten(child) {
  if (child === null || child === undefined || child === false) return [""];
  if (typeof child !== "object") return [String(child)];
  return "tag" in child ? [child] : child.flatMap(flatten);
}

/**
 * @param {Element} parent
 * @param {Child} content
 */
export function render(parent, content) {
  const focused = document.activeElement;
  patchChildren(parent, flatten(content));
  if (document.activeElement !== document.body) return void (lostId = "");
  // Moving an element takes its focus away. One with an id also gets the focus back when it reappears after loading.
  if (focused !== document.body) lostId = focused?.id ?? "";
  const target =
    focused !== document.body && focused?.isConnected ? focused : lostId && document.getElementById(lostId);
  if (target instanceof HTMLElement) target.focus({ preventScroll: true });
}

/**
 * @param {View | string | undefined} view
 * @returns {string}
 */
function identity(view) {
  return typeof view === "object" ? `${view.tag} ${view.props.key ?? ""}` : "";
}

/**
 * @param {Element} parent
 * @param {(View | string)[]} children
 */
function patchChildren(parent, children) {
  /** @type {Map<string, ChildNode[]>} */
  const spare = new Map();
  for (const node of parent.childNodes) {
    const key = identity(rendered.get(node));
    spare.set(key, [...(spare.get(key) ?? []), node]);
  }
  const nodes = children.map((child) => patch(parent, spare.get(identity(child))?.shift(), child));
  for (const node of [...spare.values()].flat()) node.remove();
  nodes.forEach((node, at) => {
    if (parent.childNodes[at] !== node) parent.insertBefore(node, parent.childNodes[at] ?? null);
  });
}

/**
 * @param {Element} parent
 * @param {ChildNode | undefined} old
 * @param {View | string} view
 * @returns {ChildNode}
 */
function patch(parent, old, view) {
  if (typeof view === "string") {
    const text = old ?? document.createTextNode(view);
    if (text.nodeValue !== view) text.nodeValue = view;
    return text;
  }
  const isSvg = view.tag === "svg" || parent.namespaceURI === SVG;
  const create = () => (isSvg ? document.createElementNS(SVG, view.tag) : document.createElement(view.tag));
  const element = old instanceof Element ? old : create();
  const before = rendered.get(element)?.props ?? {};
  for (const name of Object.keys({ ...before, ...view.props })) {
    if (name !== "key" && before[name] !== view.props[name]) setProp(element, name, view.props[name]);
  }
  rendered.set(element, view);
  patchChildren(element, view.children);
  return element;
}

/**
 * @param {Element} element
 * @param {string} name
 * @param {unknown} value
 */
function setProp(element, name, value) {
  if (name.startsWith("on") || PROPERTIES.has(name)) Reflect.set(element, name, value ?? null);
  else if (value === undefined || value === false) element.removeAttribute(name);
  else element.setAttribute(name, value === true ? "" : String(value));
}

/** @type {Set<() => void>} */
const views = new Set();
let isScheduled = false;

/**
 * Renders `view` into `parent` now and at every `redraw`. Returns the function that stops this.
 * @param {Element} parent
 * @param {() => Child} view
 * @returns {() => void}
 */
export function mount(parent, view) {
  const draw = () => render(parent, view());
  views.add(draw);
  draw();
  return () => views.delete(draw);
}

/** Renders all mounted views again, once the current task has finished. */
export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  queueMicrotask(() => {
    isScheduled = false;
    views.forEach((draw) => draw());
  });
}

/**
 * Moves the focus to an element after the next redraw.
 * @param {string} selector
 */
export function focusSoon(selector) {
  redraw();
  queueMicrotask(() => /** @type {HTMLElement | null} */ (document.querySelector(selector))?.focus());
}
