//! A line plot as SVG. It has its own style, so it also works as a file.

use maud::{Markup, PreEscaped, html};

const WIDTH: f64 = 440.0;
const HEIGHT: f64 = 300.0;
/// The borders of the area with the lines.
const LEFT: f64 = 44.0;
const RIGHT: f64 = WIDTH - 18.0;
const TOP: f64 = 58.0;
const BOTTOM: f64 = HEIGHT - 42.0;
/// A line with more points has no dots.
const DOTS_MAX: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scale {
    /// Begins at 0.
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
    /// The name of a server. It is also the CSS class, which sets the colour.
    pub(super) name: &'static str,
    pub(super) points: Vec<Point>,
}

#[derive(Clone, Copy)]
pub(super) struct Point {
    pub(super) x: f64,
    pub(super) y: f64,
    pub(super) is_hollow: bool,
}

#[derive(Debug)]
struct Axis {
    scale: Scale,
    low: f64,
    high: f64,
    ticks: Vec<f64>,
}

impl Axis {
    fn new(scale: Scale, values: impl Iterator<Item = f64> + Clone) -> Axis {
        let positive = values.filter(|value| *value > 0.0);
        let min = positive.clone().reduce(f64::min).unwrap_or(1.0);
        let max = positive.reduce(f64::max).unwrap_or(1.0);
        match scale {
            Scale::Linear => {
                let step = round_numbers(max / 6.0).find(|step| *step * 6.0 >= max);
                let step = step.expect("the numbers grow without an end");
                let ticks =
                    Vec::from_iter((0..=(max / step).ceil() as u32).map(|it| f64::from(it) * step));
                Axis { scale, low: 0.0, high: ticks[ticks.len() - 1], ticks }
            }
            Scale::Log => {
                let (low, high) = (min / 1.25, max * 1.25);
                let within =
                    round_numbers(low).skip_while(|it| *it < low).take_while(|it| *it <= high);
                let mut ticks = Vec::from_iter(within);
                if ticks.len() > 8 {
                    ticks.retain(|tick| (tick.log10() - tick.log10().round()).abs() < 0.01);
                }
                Axis { scale, low, high, ticks }
            }
        }
    }

    /// Returns the coordinate of a value, between `from` for the lowest and `to` for the highest one.
    fn place(&self, value: f64, from: f64, to: f64) -> f64 {
        let share = match self.scale {
            Scale::Linear => value / self.high,
            Scale::Log => (value.max(self.low) / self.low).log(self.high / self.low),
        };
        ((from + share * (to - from)) * 10.0).round() / 10.0
    }
}

/// Returns 1, 2, 5, 10, 20, 50 and so on, from the power of ten below `first`.
fn round_numbers(first: f64) -> impl Iterator<Item = f64> {
    let powers = (first.log10().floor() as i32..).map(|exponent| 10_f64.powi(exponent));
    powers.flat_map(|power| [power, 2.0 * power, 5.0 * power])
}

/// Formats a number with three digits at most, such as `0.25`, `12.3k` or `1M`.
pub(super) fn short(number: f64) -> String {
    let (number, unit) = match number {
        1e6.. => (number / 1e6, "M"),
        1e3.. => (number / 1e3, "k"),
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
        let mut x_axis = Axis::new(self.x.1, points().map(|point| point.x));
        // A few places, such as the numbers of nodes, are better ticks than round numbers.
        let longest = self.lines.iter().map(|line| &line.points).max_by_key(|points| points.len());
        if let Some(points) = longest.filter(|it| self.x.1 == Scale::Linear && it.len() <= 6) {
            x_axis.ticks = points.iter().map(|point| point.x).collect();
        }
        let y_axis = Axis::new(self.y, points().map(|point| point.y));
        let x = |value| x_axis.place(value, LEFT, RIGHT);
        let y = |value| y_axis.place(value, BOTTOM, TOP);
        let path = |line: &Line| {
            line.points.iter().map(|it| format!("{},{} ", x(it.x), y(it.y))).collect::<String>()
        };
        html! {
            svg.plot xmlns="http://www.w3.org/2000/svg" viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } role="img" {
                title { (self.title) " against " (self.x.0) }
                style { (PreEscaped(include_str!("plot.css"))) }
                rect.page width="100%" height="100%" {}
                text.title x="0" y="16" { (self.title) }
                text x="0" y="36" {
                    @for line in &self.lines {
                        tspan class=(line.name) { tspan.swatch { "●" } "\u{a0}" (line.name) "\u{a0}\u{a0}\u{a0}" }
                    }
                }
                @for tick in &y_axis.ticks {
                    line x1=(LEFT) x2=(RIGHT) y1=(y(*tick)) y2=(y(*tick)) {}
                    text text-anchor="end" x=(LEFT - 6.0) y=(y(*tick) + 4.0) { (short(*tick)) }
                }
                line.axis x1=(LEFT) x2=(RIGHT) y1=(BOTTOM) y2=(BOTTOM) {}
                @for tick in &x_axis.ticks {
                    line.axis x1=(x(*tick)) x2=(x(*tick)) y1=(BOTTOM) y2=(BOTTOM + 4.0) {}
                    text text-anchor="middle" x=(x(*tick)) y=(BOTTOM + 17.0) { (short(*tick)) }
                }
                text text-anchor="middle" x=(f64::midpoint(LEFT, RIGHT)) y=(HEIGHT - 6.0) { (self.x.0) }
                // The first line is drawn last, so that it is on top.
                @for line in self.lines.iter().rev() {
                    g class=(line.name) {
                        polyline points=(path(line)) {}
                        @for point in line.points.iter().filter(|_| line.points.len() <= DOTS_MAX) {
                            circle.hollow[point.is_hollow] cx=(x(point.x)) cy=(y(point.y)) r="3" {
                                title { (line.name) " at " (short(point.x)) ": " (short(point.y)) }
                            }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_covers_its_values_with_round_ticks() {
        let ticks = |scale, values: &[f64]| {
            let axis = Axis::new(scale, values.iter().copied());
            assert!(
                values.iter().all(|it| (0.0..=100.0).contains(&axis.place(*it, 0.0, 100.0))),
                "{axis:?}"
            );
            axis.ticks.into_iter().map(short).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(ticks(Scale::Linear, &[3.0, 230_000.0]), "0 50k 100k 150k 200k 250k");
        assert_eq!(ticks(Scale::Log, &[0.0, 0.3, 7.0]), "0.5 1 2 5");
        assert_eq!(ticks(Scale::Log, &[16.0, 1_048_576.0]), "100 1k 10k 100k 1M");
        assert_eq!(ticks(Scale::Linear, &[0.0]), "0 0.2 0.4 0.6 0.8 1");
    }
}
