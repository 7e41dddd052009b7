//! Self-contained HTML pages with inline CSS and JavaScript.

use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::chart::{THEME, hue};

const STYLE: &str = "\
*{box-sizing:border-box}html{color-scheme:light dark;-webkit-text-size-adjust:100%}\
body{margin:0;background:var(--paper);color:var(--ink);font:16px/1.5 ui-sans-serif,system-ui,-apple-system,'Segoe UI',Roboto,sans-serif}\
main{max-width:1160px;margin:auto;padding:clamp(1.25rem,4vw,3.5rem) clamp(1rem,4vw,2.5rem)}\
h1,h2,h3,p,ul,figure,dl,dd{margin:0;padding:0}h1{font-size:clamp(1.7rem,5.5vw,2.7rem);line-height:1.1;letter-spacing:-.025em;overflow-wrap:anywhere}\
h2{font-size:1.15rem;letter-spacing:-.01em;margin:3rem 0 1rem}h3{font-size:.95rem;font-weight:600}\
.brand{color:var(--soft);font-size:.85rem;margin-bottom:1.25rem;display:flex;justify-content:space-between;gap:1rem;flex-wrap:wrap}.brand b{color:var(--ink)}\
.lead{color:var(--soft);margin-top:.6rem;max-width:46rem;text-wrap:balance}\
.verdict{margin:1.75rem 0;padding:.8rem 1rem;border-radius:10px;background:var(--card);border:1px solid var(--rule);border-left:4px solid var(--good);white-space:pre-wrap;overflow-wrap:anywhere}\
.verdict.bad{border-left-color:var(--bad)}.note{color:var(--soft);font-size:.9rem;margin:.4rem 0}\
.tiles{display:grid;grid-template-columns:repeat(auto-fit,minmax(min(100%,10.5rem),1fr));background:var(--card);border:1px solid var(--rule);border-radius:12px;overflow:hidden}\
.tiles div{box-shadow:0 0 0 .5px var(--rule);padding:1rem 1.15rem}.tiles dt{color:var(--soft);font-size:.85rem}\
.tiles dd{font-size:1.75rem;font-weight:600;letter-spacing:-.02em;line-height:1.3;font-variant-numeric:tabular-nums}.tiles dd small{display:block;font-size:.8rem;font-weight:400;letter-spacing:0;color:var(--soft)}\
.charts{display:grid;grid-template-columns:repeat(auto-fit,minmax(min(100%,29rem),1fr));gap:1rem;margin-top:1rem}\
figure{background:var(--card);border:1px solid var(--rule);border-radius:12px;padding:1rem 1rem .6rem;min-width:0}\
figcaption{display:flex;justify-content:space-between;gap:1rem}.when{color:var(--soft);font-size:.85rem;font-variant-numeric:tabular-nums}\
.legend{list-style:none;display:flex;flex-wrap:wrap;gap:.1rem 1rem;margin:.3rem 0 .6rem;font-size:.82rem;color:var(--soft)}.legend li{min-width:0;overflow-wrap:anywhere}.legend output{color:var(--ink);font-variant-numeric:tabular-nums}\
.key{display:inline-block;width:1rem;border-top:3px solid;border-radius:2px;vertical-align:.22em;margin-right:.35rem}.key.dotted{border-top-style:dotted}\
svg{display:block;width:100%;height:auto;touch-action:pan-y}.narrow{display:none}\
@media(max-width:480px){.wide{display:none}.narrow{display:block}.tiles{grid-template-columns:1fr 1fr}.tiles div:last-child:nth-child(odd){grid-column:1/-1}.tiles div{padding:.8rem .9rem}.tiles dd{font-size:1.4rem}figure{padding:.9rem .75rem .5rem}}\
.scroll{overflow-x:auto;background:var(--card);border:1px solid var(--rule);border-radius:12px}table{border-collapse:collapse;width:100%;font-size:.9rem;font-variant-numeric:tabular-nums}\
th,td{padding:.5rem .9rem;text-align:right;border-top:1px solid var(--rule);white-space:nowrap}tr:first-child>*{border-top:0}th{font-weight:500;color:var(--soft)}\
th:first-child,td:first-child{text-align:left}.facts td{white-space:normal;text-align:left}.facts th{vertical-align:top;width:1%}\
@media(max-width:480px){table{font-size:.8rem}.few tr>:nth-child(3){display:none}th,td{padding:.45rem .25rem}th:first-child,td:first-child{padding-left:.7rem}th:last-child,td:last-child{padding-right:.7rem}.facts tr>*{display:block;width:auto;border-top:0;padding:0 .8rem}.facts th{padding-top:.6rem;border-top:1px solid var(--rule)}.facts td{padding-bottom:.5rem}.facts tr:first-child th{border-top:0}}\
.bar{display:block;height:.5rem;border-radius:3px;min-width:2px}.bars td:last-child{width:55%}\
details{margin-top:3rem;color:var(--soft)}summary{cursor:pointer}pre{overflow-x:auto;background:var(--card);border:1px solid var(--rule);border-radius:12px;padding:1rem;color:var(--ink);font:13px/1.5 ui-monospace,SFMono-Regular,Menlo,Consolas,monospace}\
.lanes td:first-child{width:28%;white-space:normal;overflow-wrap:anywhere}.lanes td:last-child{text-align:left;white-space:normal;width:24%}.lane{width:34%;min-width:9rem}.lane span{position:relative;display:block;height:1.1rem;background:linear-gradient(var(--rule),var(--rule)) center/100% 1px no-repeat}\
.lane i,.lane u{position:absolute;top:50%;transform:translate(-50%,-50%);background:currentColor}.lane i{width:.6rem;height:.6rem;border-radius:50%;opacity:.5}.lane u{width:2px;height:1.1rem}.no{color:var(--soft)}\
@media(max-width:480px){.lanes tr{display:grid;grid-template-columns:minmax(0,1fr) auto;gap:0 .6rem;border-top:1px solid var(--rule);padding:.5rem .8rem}.lanes tr:first-child{border-top:0}.lanes td{border:0;padding:.1rem 0;width:auto!important}.lane{grid-column:1/3;grid-row:2}.lanes td:last-child{grid-column:1/3}}footer{margin-top:3rem;color:var(--soft);font-size:.85rem}";

/// Script that shows the values under the pointer in a chart's legend.
const SCRIPT: &str = "\
for(const f of document.querySelectorAll('figure[data-x]')){\
const xs=f.dataset.x.split('|').map(Number),ts=f.dataset.t.split('|'),when=f.querySelector('.when'),\
ys=[...f.querySelectorAll('[data-y]')].map(e=>[e.querySelector('output'),e.dataset.y.split('|')]);\
for(const s of f.querySelectorAll('svg')){const at=s.querySelector('.at'),l=+s.dataset.left,w=+s.dataset.width;\
s.onpointermove=e=>{const r=s.getBoundingClientRect(),p=((e.clientX-r.left)/r.width*s.viewBox.baseVal.width-l)/w;\
let n=0;xs.forEach((x,i)=>{if(Math.abs(x-p)<Math.abs(xs[n]-p))n=i});when.value=ts[n];ys.forEach(([o,v])=>o.value=v[n]);\
at.setAttribute('transform',`translate(${l+xs[n]*w})`);at.style.visibility='visible'};\
s.onpointerleave=()=>{when.value='';ys.forEach(([o])=>o.value='');at.style.visibility='hidden'}}}";

/// Returns a document with the heading `title`, with `when` above it and `lead` below it.
pub(crate) fn document(title: &str, lead: &str, when: &str, body: &Markup) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width,initial-scale=1";
            title { (title) }
            style { (PreEscaped(THEME)) (PreEscaped(STYLE)) }
            main {
                header {
                    p.brand { b { "folio perf" } span { (when) } }
                    h1 { (title) }
                    p.lead { (lead) }
                }
                (body)
            }
            script { (PreEscaped(SCRIPT)) }
        }
    };
    page.into_string()
}

/// Returns a pass or fail banner.
pub(crate) fn verdict(is_good: bool, text: &str) -> Markup {
    html! { p.verdict.bad[!is_good] { (text) } }
}

/// Returns headline metrics, each given as `(label, value, caption)`.
pub(crate) fn tiles(tiles: &[(&str, String, String)]) -> Markup {
    html! {
        dl.tiles {
            @for (label, value, caption) in tiles {
                div { dt { (label) } dd { (value) small { (caption) } } }
            }
        }
    }
}

/// Returns a table whose first row is the header. Small screens hide the third column.
pub(crate) fn table(rows: &[Vec<String>]) -> Markup {
    html! {
        div.scroll {
            table.few {
                @for (number, row) in rows.iter().enumerate() {
                    tr {
                        @for cell in row {
                            @if number == 0 { th { (cell) } } @else { td { (cell) } }
                        }
                    }
                }
            }
        }
    }
}

/// Returns a table of labels and values.
pub(crate) fn facts(facts: &[(String, String)]) -> Markup {
    html! {
        div.scroll {
            table.facts {
                @for (label, value) in facts {
                    tr { th { (label) } td { (value) } }
                }
            }
        }
    }
}

/// Returns a bar chart, with each bar given as `(label, value, formatted value, colour index)`.
pub(crate) fn bars(bars: &[(String, f64, String, usize)]) -> Markup {
    let max = bars.iter().map(|(_, value, ..)| *value).fold(f64::MIN_POSITIVE, f64::max);

    html! {
        div.scroll {
            table.bars {
                @for (label, value, text, colour) in bars {
                    @let style = format!("width:{:.1}%;background:{}", value / max * 100.0, hue(*colour));
                    tr { td { (label) } td { (text) } td { span.bar style=(style) {} } }
                }
            }
        }
    }
}
