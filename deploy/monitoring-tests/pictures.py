"""Plots the dashboards' panels for the manual, roughly as Grafana lays them out."""

import math
import time
from pathlib import Path
from typing import Any

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from stack import Series, Stack, legend

COLORS = {"green": "#2f9e44", "red": "#e03131", "orange": "#f08c00", "blue": "#1c7ed6"}
BLACK, GREY = "#212529", "#868e96"
STEP_SECONDS = 1
GRID_COLUMNS = 24

Panel = dict[str, Any]
# Each series with its legend.
Results = list[tuple[str, Series]]


def formatted(value: float, unit: str, decimals: int | None = None) -> str:
    if unit == "s":
        if 0 < value < 1:
            return f"{value * 1000:.3g} ms"
        return f"{value / 86400:.0f} days" if value >= 86400 else f"{value / 60:.1f} min" if value >= 60 else f"{value:.3g} s"
    if unit == "bytes":
        return f"{value / 2**20:.0f} MiB"
    if unit == "percentunit":
        return f"{value:.{decimals or 0}%}"
    suffix = {"ops": "/s", "short": "", "none": ""}.get(unit, " " + unit.removeprefix("count:"))
    if value >= 1e6:
        return f"{value / 1e6:.4g} M{suffix}"
    return f"{value:.{decimals or 0}f}{suffix}" if decimals is not None or value >= 1000 else f"{value:.4g}{suffix}"


def mapped(panel: Panel, value: float) -> tuple[str, str]:
    """Returns the text and color of a value, according to the panel's mappings and thresholds."""
    defaults = panel["fieldConfig"]["defaults"]
    for mapping in defaults.get("mappings", []):
        if found := mapping["options"].get(f"{value:g}"):
            return found["text"], COLORS[found["color"]]
    steps = defaults.get("thresholds", {}).get("steps", [])
    colors = [COLORS.get(step["color"], BLACK) for step in steps if step["value"] is None or value >= step["value"]]
    return formatted(value, defaults["unit"], defaults.get("decimals")), colors[-1] if colors else BLACK


def draw_stat(axes: Axes, panel: Panel, results: Results) -> None:
    text, color = panel["fieldConfig"]["defaults"].get("noValue", "no data"), GREY
    if results and not math.isnan(value := float(results[0][1]["value"][1])):
        text, color = mapped(panel, value)
    axes.axis("off")
    axes.text(0, 0.45, text, va="center", fontsize=17, color=color, transform=axes.transAxes)


def draw_table(axes: Axes, panel: Panel, results: Results) -> None:
    axes.axis("off")
    hides_value = panel["transformations"][0]["options"]["excludeByName"].get("Value")
    rows = [
        [*series["metric"].values(), *([] if hides_value else [mapped(panel, float(series["value"][1]))[0]])]
        for _, series in results
    ]
    text = "\n".join("".join(f"{cell:<14}" for cell in row) for row in rows)
    axes.text(0, 0.95, text, fontsize=7.5, family="monospace", va="top", transform=axes.transAxes)


def draw_timeline(axes: Axes, panel: Panel, results: Results) -> None:
    states: dict[str, str] = {}
    for row, (_, series) in enumerate(results):
        values = [mapped(panel, float(value)) for _, value in series["values"]]
        states.update(values)
        spans = [(float(at), STEP_SECONDS) for at, _ in series["values"]]
        axes.broken_barh(spans, (row - 0.35, 0.7), color=[color for _, color in values])
    for text, color in states.items():
        axes.plot([], [], color=color, linewidth=5, label=text)
    axes.legend(fontsize=6.5, loc="lower right", bbox_to_anchor=(1, 1), ncols=4, frameon=False, borderaxespad=0)
    axes.set_yticks(range(len(results)), [name for name, _ in results])


def draw_lines(axes: Axes, panel: Panel, results: Results) -> None:
    if not results:
        draw_stat(axes, panel, results)
        return
    unit, highest = panel["fieldConfig"]["defaults"]["unit"], 0.0
    for name, series in results:
        values = {round(float(at)): float(value) for at, value in series["values"]}
        times = range(min(values), max(values) + 1, STEP_SECONDS)
        axes.plot(times, [values.get(at, math.nan) for at in times], linewidth=1.1, label=name)
        highest = max([highest, *filter(math.isfinite, values.values())])
    columns = int(axes.get_position().width * 190 / (max(len(name) for name, _ in results) + 8))
    axes.legend(fontsize=6, loc="upper left", framealpha=0.6, ncols=max(1, columns))
    top = highest * 1.35 or 1  # Leaves space for the legend.
    axes.set_ylim(-top / 50, top)
    axes.yaxis.set_major_formatter(lambda value, _: formatted(value, unit))
    axes.grid(alpha=0.25)


DRAW = {"stat": draw_stat, "table": draw_table, "state-timeline": draw_timeline, "timeseries": draw_lines}


def draw(stack: Stack, dashboard: dict[str, Any], path: Path) -> None:
    """Plots a dashboard over the whole run."""
    end = time.time()
    rows = max(panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in dashboard["panels"])
    figure = Figure(figsize=(14, rows * 0.36), dpi=80)
    for panel in dashboard["panels"]:
        x, y, width, height = (panel["gridPos"][key] for key in "xywh")
        axes = figure.add_axes(
            ((x + 1.2) / GRID_COLUMNS, 1 - (y + height - 0.9) / rows, (width - 1.5) / GRID_COLUMNS, (height - 1.65) / rows)
        )
        axes.set_title(panel["title"], fontsize=9, loc="left", fontweight="bold")
        over_time = panel["type"] in ("timeseries", "state-timeline")
        results: Results = []
        for target in panel["targets"]:
            query = stack.substitute(target["expr"])
            found = stack.query_range(query, end, STEP_SECONDS) if over_time else stack.query(query)
            results += [(legend(target, series), series) for series in found]
        DRAW[panel["type"]](axes, panel, results)
        if over_time:
            axes.set_xlim(stack.started, end)
            minutes = range(int(end - stack.started) // 60 + 1)
            axes.set_xticks([stack.started + 60 * minute for minute in minutes], [f"{minute} min" for minute in minutes])
            axes.tick_params(labelsize=6.5)
    figure.savefig(path)
