//! Draws the history of the rates and the backlog.

use std::fmt::Write;

use folio_service::stats::float;
use folio_service::stats::history::{SAMPLES, SPAN, Sample};
use maud::{Markup, html};

use crate::admin::console::format::rate;

/// The height of a chart in its own units. Each sample is one unit wide.
const HEIGHT: f64 = 100.0;

/// One series of a chart.
struct Line {
    css_class: &'static str,
    label: &'static str,
    values: Vec<f64>,
}

/// Returns the smallest of 1, 2, 5, 10, 20 and so on that is at least `max`.
fn scale(max: f64) -> f64 {
    let power = 10_f64.powf(max.max(1.0).log10().floor());
    [1.0, 2.0, 5.0].map(|factor| factor * power).into_iter().find(|top| *top >= max).unwrap_or(10.0 * power)
}

/// Returns the points of a line whose last value is at the right edge.
fn points(values: &[f64], top: f64) -> String {
    // One point alone would not be drawn.
    let values = if let [only] = *values { &[only; 2][..] } else { values };
    let first_x = SAMPLES - values.len();

    let mut points = String::new();
    for (x, value) in (first_x..).zip(values) {
        // In SVG, the y axis points down.
        let y = HEIGHT * (1.0 - value / top);
        let _infallible = write!(points, "{x},{y:.1} ");
    }
    points
}

/// Draws `lines` on a common scale.
fn chart(title: &str, lines: &[Line]) -> Markup {
    let top = scale(lines.iter().flat_map(|line| &line.values).copied().fold(0.0, f64::max));
    let width = SAMPLES - 1;
    let minutes = SPAN.as_secs() / 60;

    html! {
        figure.card {
            figcaption {
                (title)
                @for line in lines { span class={ "legend " (line.css_class) } { (line.label) } }
            }

            span.axis { (rate(top)) }
            svg role="img" aria-label={ (title) " during the last " (minutes) " minutes" }
                viewBox={ "0 0 " (width) " " (HEIGHT) } preserveAspectRatio="none" {
                path.grid d={ "M0 0H" (width) "M0 " (HEIGHT / 2.0) "H" (width) "M0 " (HEIGHT) "H" (width) } {}
                @for line in lines { polyline class=(line.css_class) points=(points(&line.values, top)) {} }
            }
            div.axis { span { (minutes) " minutes ago" } span { "now" } }
        }
    }
}

pub(super) fn charts(samples: &[Sample]) -> Markup {
    let values = |value: fn(&Sample) -> f64| samples.iter().map(value).collect();
    let rates = [
        Line { css_class: "in", label: "in", values: values(|sample| sample.rate_in) },
        Line { css_class: "out", label: "out", values: values(|sample| sample.rate_out) },
    ];
    let backlog = [Line {
        css_class: "backlog",
        label: "durable subscriptions",
        values: values(|sample| float(sample.backlog)),
    }];

    html! { div.charts { (chart("Messages per second", &rates)) (chart("Backlog", &backlog)) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_end_at_the_right_edge_and_fit_a_round_scale() {
        assert_eq!(
            [0.0, 1.0, 1.5, 20.0, 501.0].map(|max| rate(scale(max))),
            ["1.0", "1.0", "2.0", "20", "1,000"]
        );
        assert_eq!(points(&[0.0, 5.0, 20.0], 20.0), "118,100.0 119,75.0 120,0.0 ");
    }
}
