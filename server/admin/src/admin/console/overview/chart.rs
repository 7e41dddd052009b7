//! Draws the history of the rates and the backlog.

use std::fmt::Write;

use folio_service::stats::float;
use folio_service::stats::history::{SAMPLES, SPAN, Sample};
use maud::{Markup, html};

use crate::admin::console::format::rate;

/// The height of a chart in its own units. Each sample is one unit wide.
const HEIGHT: f64 = 100.0;

/// Returns the smallest of 1, 2, 5, 10, 20 and so on that is at least `max`.
fn scale(max: f64) -> f64 {
    let power = 10_f64.powf(max.max(1.0).log10().floor());
    [1.0, 2.0, 5.0].map(|factor| factor * power).into_iter().find(|top| *top >= max).unwrap_or(10.0 * power)
}

/// Returns the points of a line whose last value is at the right edge.
fn points(values: &[f64], top: f64) -> String {
    // One point alone would not be drawn.
    let values = if let [only] = *values { &[only; 2][..] } else { values };
    (SAMPLES - values.len()..).zip(values).fold(String::new(), |mut points, (x, value)| {
        let _infallible = write!(points, "{x},{:.1} ", HEIGHT * (1.0 - value / top));
        points
    })
}

/// Draws lines, each with its CSS class and its label.
fn chart(title: &str, lines: &[(&str, &str, Vec<f64>)]) -> Markup {
    let top = scale(lines.iter().flat_map(|(_, _, values)| values).copied().fold(0.0, f64::max));
    let (width, minutes) = (SAMPLES - 1, SPAN.as_secs() / 60);
    html! {
        figure.card {
            figcaption { (title) @for (class, label, _) in lines { span class={ "legend " (class) } { (label) } } }
            span.axis { (rate(top)) }
            svg role="img" aria-label={ (title) " during the last " (minutes) " minutes" }
                viewBox={ "0 0 " (width) " " (HEIGHT) } preserveAspectRatio="none" {
                path.grid d={ "M0 0H" (width) "M0 " (HEIGHT / 2.0) "H" (width) "M0 " (HEIGHT) "H" (width) } {}
                @for (class, _, values) in lines { polyline class=(class) points=(points(values, top)) {} }
            }
            div.axis { span { (minutes) " minutes ago" } span { "now" } }
        }
    }
}

pub(super) fn charts(samples: &[Sample]) -> Markup {
    let values = |value: fn(&Sample) -> f64| samples.iter().map(value).collect();
    let rates =
        [("in", "in", values(|sample| sample.rate_in)), ("out", "out", values(|sample| sample.rate_out))];
    let backlog = [("backlog", "durable subscriptions", values(|sample| float(sample.backlog)))];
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
