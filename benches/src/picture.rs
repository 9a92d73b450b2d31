//! Draws the rate sweep as an SVG chart.

use std::ops::Range;
use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::*;

use crate::error::LoadError;
use crate::suite::sweep::Point;

const SIZE: (u32, u32) = (1_080, 380);
/// Distinct also for people who see no colours as others do, on white.
const COLOURS: [RGBColor; 3] = [
    RGBColor(0, 90, 181),
    RGBColor(220, 50, 32),
    RGBColor(110, 110, 110),
];

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// What one panel shows.
struct Panel {
    title: &'static str,
    range: Range<f64>,
    value: fn(&Point) -> f64,
    /// One is enough, where no line is in its way.
    has_legend: bool,
}

const PANELS: [Panel; 3] = [
    Panel {
        title: "CPU per message, µs",
        range: 10.0..20_000.0,
        value: |point| point.cpu_us,
        has_legend: true,
    },
    Panel {
        title: "to the subscriber, median, ms",
        range: 0.02..200.0,
        value: |point| point.p50_ms,
        has_legend: false,
    },
    Panel {
        title: "to the subscriber, p99, ms",
        range: 0.02..200.0,
        value: |point| point.p99_ms,
        has_legend: false,
    },
];

/// Draws the points as an SVG file.
///
/// # Errors
/// The file cannot be written.
pub fn draw(points: &[Point], path: &Path) -> Result<(), LoadError> {
    let root = SVGBackend::new(path, SIZE).into_drawing_area();
    let drawn = root.fill(&WHITE).map_err(|error| error.to_string());
    let drawn = drawn.and_then(|()| {
        let areas = root.split_evenly((1, PANELS.len()));
        for (area, panel) in areas.iter().zip(&PANELS) {
            draw_panel(area, panel, points).map_err(|error| error.to_string())?;
        }
        root.present().map_err(|error| error.to_string())
    });
    drawn.map_err(|error| LoadError::Usage(format!("{}: {error}", path.display())))
}

fn draw_panel(
    area: &Area<'_>,
    panel: &Panel,
    points: &[Point],
) -> Result<(), Box<dyn std::error::Error>> {
    let mut chart = ChartBuilder::on(area)
        .caption(panel.title, ("sans-serif", 16))
        .margin(8)
        .x_label_area_size(40)
        .y_label_area_size(55)
        .build_cartesian_2d(
            (50.0..20_000.0).log_scale(),
            panel.range.clone().log_scale(),
        )?;
    chart
        .configure_mesh()
        .x_desc("messages per second")
        .x_label_formatter(&|rate| format!("{rate}"))
        .y_label_formatter(&|value| format!("{value}"))
        .light_line_style(TRANSPARENT)
        .draw()?;
    let mut brokers: Vec<&str> = points.iter().map(|point| point.broker).collect();
    brokers.dedup();
    for (broker, colour) in brokers.into_iter().zip(COLOURS) {
        let of_broker = points.iter().filter(|point| point.broker == broker);
        let line = of_broker.map(|point| (point.rate, (panel.value)(point)));
        chart
            .draw_series(LineSeries::new(line, colour.stroke_width(2)).point_size(3))?
            .label(broker)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 16, y)], colour.stroke_width(2)));
    }
    if panel.has_legend {
        let mut legend = chart.configure_series_labels();
        legend.position(SeriesLabelPosition::UpperRight).draw()?;
    }
    Ok(())
}
