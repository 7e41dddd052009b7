//! SVG line charts.
//!
//! Charts follow the light or dark theme through CSS. HTML pages embed each chart at two widths, so that
//! labels stay legible on small screens.

use maud::{Markup, PreEscaped, html};

/// The mapping from values to positions on an axis.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Scale {
    /// Linear, from 0 to the given maximum.
    Linear(f64),
    /// Logarithmic, from the given minimum to the given maximum.
    Log(f64, f64),
    /// Percentiles, linear in the number of nines (p90 is 1, p99 is 2), up to the given maximum.
    Nines(f64),
}

impl Scale {
    /// Returns a linear scale from 0 to 5% above the largest finite value.
    pub(crate) fn linear(values: impl Iterator<Item = f64>) -> Self {
        let most = values.filter(|value| value.is_finite()).fold(0.0, f64::max);
        Self::Linear(if most > 0.0 { most * 1.05 } else { 1.0 })
    }

    /// Returns a logarithmic scale that starts at a power of ten and covers all positive finite values.
    pub(crate) fn log(values: impl Iterator<Item = f64>) -> Self {
        let values = values.filter(|value| *value > 0.0 && value.is_finite());
        let (least, most) =
            values.fold((f64::MAX, 1.0), |(least, most), value| (value.min(least), value.max(most)));
        let least = 10_f64.powf(least.min(most).log10().floor());
        Self::Log(least, (most * 1.1).max(least * 10.0))
    }

    /// Returns the position of `value` on the axis, from 0 to 1.
    fn place(self, value: f64) -> f64 {
        let place = match self {
            Self::Linear(most) | Self::Nines(most) => value / most,
            Self::Log(least, most) => (value.max(least) / least).log10() / (most / least).log10(),
        };
        place.clamp(0.0, 1.0)
    }

    /// Returns the tick values, dividing the axis into at most about `most_ticks` steps.
    fn ticks(self, most_ticks: f64) -> Vec<f64> {
        match self {
            Self::Linear(most) => {
                let rough = most / most_ticks;
                let decade = 10_f64.powf(rough.log10().floor());
                let step = [1.0, 2.0, 5.0, 10.0].into_iter().find(|step| step * decade >= rough);
                multiples(step.unwrap_or(10.0) * decade, most)
            }
            Self::Log(least, most) => {
                let decades = (most / least).log10();
                let step = (decades / most_ticks).ceil().max(1.0);
                multiples(step, decades).into_iter().map(|decades| least * 10_f64.powf(decades)).collect()
            }
            Self::Nines(most) => multiples((most / most_ticks).ceil(), most),
        }
    }
}

fn multiples(step: f64, most: f64) -> Vec<f64> {
    (0..100).map(|number| f64::from(number) * step).take_while(|value| *value <= most * 1.000_1).collect()
}

/// The scale and label formatter of an axis.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Axis {
    pub(crate) scale: Scale,
    pub(crate) show: fn(f64) -> String,
}

/// The drawing style of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    Plain,
    /// A line with the area below it shaded.
    Area,
    /// A thin dotted line, for a secondary series of the same colour.
    Thin,
}

/// A data series, with one y value for each element of [`Chart::places`].
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) name: String,
    pub(crate) hue: usize,
    pub(crate) style: Style,
    pub(crate) values: Vec<f64>,
}

/// A line chart whose series share the x values in `places`.
#[derive(Clone, Debug)]
pub(crate) struct Chart {
    pub(crate) title: &'static str,
    pub(crate) x: Axis,
    pub(crate) y: Axis,
    pub(crate) places: Vec<f64>,
    pub(crate) lines: Vec<Line>,
}

/// Plot margins. The left and bottom margins hold the axis labels.
const LEFT: f64 = 58.0;
const RIGHT: f64 = 12.0;
const TOP: f64 = 8.0;
const BOTTOM: f64 = 24.0;

/// CSS for the light and dark themes, shared by HTML pages and SVG files.
pub(crate) const THEME: &str = "\
:root{--paper:#faf9f6;--card:#fff;--ink:#1e1d1b;--soft:#68655f;--rule:#e6e2da;--good:#2b7a4b;--bad:#bd352b;\
--h0:#2569a8;--h1:#cf5a22;--h2:#36865f;--h3:#8558ab;--h4:#a0711a;--h5:#5b6470}\
@media(prefers-color-scheme:dark){:root{--paper:#121315;--card:#1a1c1f;--ink:#eceae5;--soft:#a19d95;--rule:#2f3236;\
--good:#6cc48c;--bad:#f2796e;--h0:#74b0ea;--h1:#f0935f;--h2:#6cc49a;--h3:#bd9be6;--h4:#dcb25c;--h5:#a3adba}}\
svg text{font:12px ui-sans-serif,system-ui,-apple-system,'Segoe UI',Roboto,sans-serif;fill:var(--soft);font-variant-numeric:tabular-nums}\
.grid{stroke:var(--rule);stroke-width:1}.line{fill:none;stroke-width:2;stroke-linejoin:round;stroke-linecap:round}\
.thin{stroke-width:1.25;stroke-dasharray:1 4}.area{stroke:none;opacity:.13}.at{stroke:var(--soft);stroke-width:1;visibility:hidden}";

/// Returns the CSS colour of series `number`.
pub(crate) fn hue(number: usize) -> String {
    format!("var(--h{})", number % 6)
}

/// Formats a coordinate.
fn tenths(value: f64) -> String {
    format!("{value:.1}")
}

impl Line {
    /// Returns the SVG element that draws `path` in the style of this line.
    fn stroke(&self, path: &str) -> Markup {
        html! { path.line.thin[self.style == Style::Thin] style={ "stroke:" (hue(self.hue)) } d=(path) {} }
    }

    /// Returns the SVG elements of the line through `points`. A shaded area ends at `bottom`.
    fn draw(&self, points: &[(f64, f64)], bottom: f64) -> Markup {
        let Some((left, _)) = points.first() else { return html! {} };
        let Some((right, _)) = points.last() else { return html! {} };

        let steps: Vec<_> = points.iter().map(|(x, y)| format!("{x:.1} {y:.1}")).collect();
        let path = format!("M{}", steps.join("L"));

        html! {
            @if self.style == Style::Area {
                @let outline = format!("{path}L{right:.1} {bottom}L{left:.1} {bottom}Z");
                path.area style={ "fill:" (hue(self.hue)) } d=(outline) {}
            }
            (self.stroke(&path))
        }
    }
}

impl Chart {
    /// Returns the SVG elements of the axes and lines, with the plot area starting at `top`.
    fn draw(&self, width: f64, height: f64, top: f64) -> Markup {
        let right = width - RIGHT;
        let bottom = height - BOTTOM;
        let x = |place: f64| LEFT + self.x.scale.place(place) * (right - LEFT);
        let y = |value: f64| bottom - self.y.scale.place(value) * (bottom - top);
        let points = |line: &Line| {
            let known = self.places.iter().zip(&line.values).filter(|(_, value)| value.is_finite());
            known.map(|(place, value)| (x(*place), y(*value))).collect::<Vec<_>>()
        };

        html! {
            @for value in self.y.scale.ticks(5.0) {
                path.grid d=(format!("M{LEFT} {:.1}H{right}", y(value))) {}
                text x=(LEFT - 8.0) y=(tenths(y(value) + 4.0)) text-anchor="end" { ((self.y.show)(value)) }
            }
            @for place in self.x.scale.ticks(((right - LEFT) / 64.0).min(8.0)) {
                // A label that is centred near the right edge would be cut off.
                @let (at, anchor) = if x(place) > right - 20.0 { (width - 2.0, "end") } else { (x(place), "middle") };
                text x=(tenths(at)) y=(height - 6.0) text-anchor=(anchor) { ((self.x.show)(place)) }
            }
            @for line in &self.lines { (line.draw(&points(line), bottom)) }
            path.at d=(format!("M0 {top}V{bottom}")) {}
        }
    }

    /// Renders the chart as an HTML figure whose legend shows the values under the pointer.
    pub(crate) fn figure(&self) -> Markup {
        let join = |values: &[f64], show: &dyn Fn(f64) -> String| {
            values.iter().copied().map(show).collect::<Vec<_>>().join("|")
        };
        let places = join(&self.places, &|place| format!("{:.4}", self.x.scale.place(place)));
        let names = join(&self.places, &self.x.show);
        let show = |value: f64| if value.is_finite() { (self.y.show)(value) } else { "–".to_owned() };

        html! {
            figure data-x=(places) data-t=(names) {
                figcaption { h3 { (self.title) } output.when {} }
                ul.legend {
                    @for line in &self.lines {
                        li data-y=(join(&line.values, &show)) {
                            i.key.dotted[line.style == Style::Thin] style={ "color:" (hue(line.hue)) } {}
                            (line.name) " " output {}
                        }
                    }
                }
                @for (class, width, height) in [("wide", 540.0, 250.0), ("narrow", 330.0, 220.0)] {
                    svg class=(class) viewBox={ "0 0 " (width) " " (height) } role="img" aria-label=(self.title)
                        data-left=(LEFT) data-width=(width - LEFT - RIGHT) {
                        (self.draw(width, height, TOP))
                    }
                }
            }
        }
    }

    /// Renders the chart as a standalone SVG file.
    pub(crate) fn file(&self) -> String {
        const WIDTH: f64 = 720.0;
        const HEIGHT: f64 = 340.0;

        let legend = self.lines.iter().scan(16.0, |next, line| {
            let left = *next;
            *next += 44.0 + 6.6 * line.name.chars().count() as f64;
            Some((line, left))
        });

        let file = html! {
            svg xmlns="http://www.w3.org/2000/svg" viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } width=(WIDTH) height=(HEIGHT) {
                style { (PreEscaped(THEME)) }
                rect width=(WIDTH) height=(HEIGHT) rx="8" style="fill:var(--card)" {}
                text x="16" y="26" style="font-size:16px;font-weight:600;fill:var(--ink)" { (self.title) }
                @for (line, left) in legend {
                    (line.stroke(&format!("M{left:.1} 46h16")))
                    text x=(tenths(left + 22.0)) y="50" { (line.name) }
                }
                (self.draw(WIDTH, HEIGHT, 66.0))
            }
        };
        file.into_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_have_a_few_round_values() {
        assert_eq!(Scale::Linear(10.5).ticks(5.0), [0.0, 5.0, 10.0]);
        assert_eq!(Scale::Linear(4.2e6).ticks(5.0), [0.0, 1e6, 2e6, 3e6, 4e6]);
        assert_eq!(Scale::Log(10.0, 12_000.0).ticks(5.0).len(), 4);
        assert_eq!(Scale::log([30.0, 9_000.0, 0.0].into_iter()), Scale::Log(10.0, 9_900.0));
        assert_eq!(Scale::log(std::iter::empty()), Scale::Log(1.0, 10.0));
        assert_eq!(Scale::linear([f64::NAN, 0.0].into_iter()), Scale::Linear(1.0));
        assert!((Scale::Nines(3.0).place(1.5) - 0.5).abs() < 1e-9);
    }

    #[test]
    fn chart_omits_unknown_values_and_escapes_names() {
        let axis = Axis { scale: Scale::Linear(2.0), show: |value| value.to_string() };
        let line = |name: &str, values: &[f64]| Line {
            name: name.to_owned(),
            hue: 0,
            style: Style::Area,
            values: values.to_vec(),
        };
        let lines = vec![line("a < b", &[1.0, f64::NAN, 2.0]), line("nothing", &[f64::NAN; 3])];
        let chart = Chart { title: "both", x: axis, y: axis, places: vec![0.0, 1.0, 2.0], lines };
        for svg in [chart.file(), chart.figure().into_string()] {
            assert!(svg.contains("a &lt; b") && !svg.contains("NaN"), "{svg}");
        }
        assert_eq!(chart.file().matches("class=\"area\"").count(), 1);
    }
}
