//! Plots latency against throughput as SVG.

use super::ServerResults;
use crate::bench::LoadPoint;
use anyhow::{Context as _, Result};
use plotters::prelude::*;
use std::path::Path;

const COLORS: [RGBColor; 2] = [RGBColor(0, 114, 178), RGBColor(213, 94, 0)];

pub(super) fn write(file: &Path, servers: &[ServerResults]) -> Result<()> {
    let mut svg = String::new();
    draw(&mut svg, servers)?;
    std::fs::write(file, svg).with_context(|| format!("cannot write {}", file.display()))
}

fn draw(svg: &mut String, servers: &[ServerResults]) -> Result<()> {
    let points = || servers.iter().flat_map(|server| &server.median.loads);
    let highest = |figure: fn(&LoadPoint) -> f64| points().map(figure).fold(1.0, f64::max);
    let lowest_ms = points().map(|point| point.p50_ms).fold(1.0, f64::min);
    let area = SVGBackend::with_string(svg, (760, 420)).into_drawing_area();
    area.fill(&WHITE)?;
    let mut chart =
        ChartBuilder::on(&area).margin(16).x_label_area_size(44).y_label_area_size(56).build_cartesian_2d(
            0.0..highest(|point| point.per_s) * 1.1,
            (lowest_ms * 0.7..highest(|point| point.p99_ms) * 1.5).log_scale(),
        )?;
    chart
        .configure_mesh()
        .max_light_lines(0)
        .label_style(("sans-serif", 15))
        .x_label_formatter(&|per_s| format!("{per_s:.0}"))
        .y_label_formatter(&|ms| format!("{ms}"))
        .x_desc("Settled payments per second (the labels give the number in flight)")
        .y_desc("Interception to SETTLE, ms")
        .draw()?;
    for (server, color) in servers.iter().rev().zip(COLORS) {
        let loads = &server.median.loads;
        for (name, is_tail) in [("p50", false), ("p99", true)] {
            let style = if is_tail { color.mix(0.45) } else { color.mix(1.0) }.stroke_width(2);
            let line = loads.iter().map(|at| (at.per_s, if is_tail { at.p99_ms } else { at.p50_ms }));
            chart
                .draw_series(LineSeries::new(line, style).point_size(3))?
                .label(format!("{}, {name}", server.name))
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
        }
        let label = |at: &LoadPoint| {
            EmptyElement::at((at.per_s, at.p50_ms))
                + Text::new(at.in_flight.to_string(), (6, 4), ("sans-serif", 14))
        };
        chart.draw_series(loads.iter().map(label))?;
    }
    let mut legend = chart.configure_series_labels();
    legend
        .label_font(("sans-serif", 15))
        .background_style(WHITE)
        .position(SeriesLabelPosition::UpperRight)
        .draw()?;
    Ok(area.present()?)
}
