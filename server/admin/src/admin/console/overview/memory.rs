//! Shows where the server's memory is.

use folio_service::memory::MemoryReport;
use folio_service::stats::float;
use maud::{Markup, html};

use crate::admin::console::format::size;

pub(super) fn section(memory: &MemoryReport) -> Markup {
    html! {
        h2 { "Memory" }
        section #memory .card {
            p.muted.note {
                "Budget " b { (size(float(memory.budget))) }
                @if let Some(resident) = memory.resident { " · resident " b { (size(float(resident))) } }
                " · clients are refused when the marked rows together reach "
                b { (size(float(memory.admission_limit))) }
            }
            div.scroll { table.list {
                thead { tr { th.text { "Purpose" } th { "Size" } } }
                tbody {
                    @for part in &memory.parts {
                        tr {
                            th scope="row" {
                                (part.description)
                                @if part.limits_admission { span.tag { "counts towards the limit" } }
                            }
                            td { (size(float(part.bytes))) }
                        }
                    }
                }
            } }
        }
    }
}
