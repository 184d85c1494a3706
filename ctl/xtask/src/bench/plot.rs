//! Renders a line plot as SVG. The style is embedded, so the plot also works as a standalone file.

use std::error::Error;
use std::ops::Range;

use maud::{Markup, PreEscaped, html};
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

const WIDTH: u32 = 440;
const HEIGHT: u32 = 300;
/// Lines with more points than this are drawn without dots.
const DOTS_MAX: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scale {
    /// A linear axis that starts at 0.
    Linear,
    Log,
}

pub(super) struct Plot {
    pub(super) title: &'static str,
    pub(super) x: (&'static str, Scale),
    pub(super) y: Scale,
    pub(super) lines: Vec<Line>,
}

pub(super) struct Line {
    /// The server's name, which determines the color.
    pub(super) name: &'static str,
    pub(super) points: Vec<Point>,
}

#[derive(Clone, Copy)]
pub(super) struct Point {
    pub(super) x: f64,
    pub(super) y: f64,
    pub(super) is_hollow: bool,
}

impl Scale {
    /// Returns an axis range that covers `values`.
    fn range(self, values: impl Iterator<Item = f64> + Clone) -> Range<f64> {
        let positive = values.filter(|value| *value > 0.0);
        let min = positive.clone().reduce(f64::min).unwrap_or(1.0);
        let max = positive.reduce(f64::max).unwrap_or(1.0);
        match self {
            Scale::Linear => 0.0..max * 1.05,
            // Only powers of ten get a label, so the range includes at least two of them.
            Scale::Log => {
                let power = 10_f64.powf(min.log10().floor());
                power / 1.1..max.max(10.0 * power) * 1.25
            }
        }
    }
}

impl Line {
    fn color(&self) -> RGBColor {
        match self.name {
            "paxos" => RGBColor(28, 127, 196),
            "baseline" => RGBColor(138, 85, 196),
            "etcd" => RGBColor(201, 130, 8),
            "redis-replicated" => RGBColor(208, 54, 74),
            _ => RGBColor(141, 150, 166),
        }
    }
}

/// Formats a number with at most three digits, such as `0.25`, `12.3k` or `1M`.
pub(super) fn format_compact(number: f64) -> String {
    let (number, unit) = match number {
        999_500.0.. => (number / 1e6, "M"),
        999.5.. => (number / 1e3, "k"),
        _ => (number, ""),
    };
    let decimals = match number {
        100.0.. => return format!("{number:.0}{unit}"),
        10.0.. => 1,
        _ => 2,
    };
    let digits = format!("{number:.decimals$}");
    format!("{}{unit}", digits.trim_end_matches('0').trim_end_matches('.'))
}

impl Plot {
    pub(super) fn svg(&self) -> Markup {
        let points = || self.lines.iter().flat_map(|line| &line.points);
        let x = self.x.1.range(points().map(|point| point.x));
        let y = self.y.range(points().map(|point| point.y));
        let mut chart = String::new();
        let drawn = match (self.x.1, self.y) {
            (Scale::Linear, Scale::Linear) => self.draw(&mut chart, x, y),
            (Scale::Linear, Scale::Log) => self.draw(&mut chart, x, y.log_scale()),
            (Scale::Log, Scale::Linear) => self.draw(&mut chart, x.log_scale(), y),
            (Scale::Log, Scale::Log) => self.draw(&mut chart, x.log_scale(), y.log_scale()),
        };
        drawn.expect("drawing into a string cannot fail");
        // The built-in `plotters` legend would hide some lines, so we draw our own above the chart.
        html! {
            svg.plot xmlns="http://www.w3.org/2000/svg" viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } role="img" {
                title { (self.title) " vs. " (self.x.0) }
                style { (PreEscaped(include_str!("plot.css"))) }
                rect.page width="100%" height="100%" {}
                text.title x="0" y="16" { (self.title) }
                text x="0" y="36" {
                    @for line in &self.lines {
                        @let RGBColor(red, green, blue) = line.color();
                        tspan fill=(format!("rgb({red},{green},{blue})")) { "●" }
                        "\u{a0}" (line.name) "\u{a0}\u{a0}\u{a0}"
                    }
                }
                (PreEscaped(chart))
            }
        }
    }

    fn draw<X, Y>(&self, svg: &mut String, x: X, y: Y) -> Result<(), Box<dyn Error>>
    where
        X: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
        Y: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>,
    {
        let area = SVGBackend::with_string(svg, (WIDTH, HEIGHT)).into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .margin_top(52)
            .margin_right(18)
            .x_label_area_size(42)
            .y_label_area_size(44)
            .build_cartesian_2d(x, y)?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .x_desc(self.x.0)
            .x_labels(if self.x.1 == Scale::Log { 8 } else { 10 })
            .y_labels(8)
            .y_max_light_lines(if self.y == Scale::Log { 10 } else { 1 })
            .x_label_formatter(&|x| format_compact(*x))
            .y_label_formatter(&|y| format_compact(*y))
            .draw()?;
        // The first line is drawn last, so that it is on top.
        for line in self.lines.iter().rev() {
            let color = line.color();
            let places = line.points.iter().map(|point| (point.x, point.y));
            chart.draw_series(LineSeries::new(places, color.stroke_width(2)))?;
            for point in line.points.iter().filter(|_| line.points.len() <= DOTS_MAX) {
                let style = if point.is_hollow { color.stroke_width(1) } else { color.filled() };
                chart.draw_series([Circle::new((point.x, point.y), 3, style)])?;
            }
        }
        Ok(area.present()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn narrow_logarithmic_axis_has_two_labels() {
        let points = vec![Point { x: 3.0, y: 2_500.0, is_hollow: false }];
        let lines = vec![Line { name: "paxos", points }];
        let plot = Plot { title: "Writes", x: ("nodes", Scale::Linear), y: Scale::Log, lines };
        let svg = plot.svg().into_string();
        assert!(svg.contains("\n1k\n") && svg.contains("\n10k\n"), "{svg}");
    }
}
