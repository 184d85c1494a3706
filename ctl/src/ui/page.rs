//! The skeleton and shared style of HTML reports. A report is a single self-contained file without
//! scripts.

use maud::{DOCTYPE, Markup, PreEscaped, html};

/// Renders a report. `class` is the CSS class of the body, and `style` is CSS specific to this
/// report.
pub fn page(title: &str, class: &str, style: &'static str, content: Markup) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) }
                style { (PreEscaped(include_str!("page.css"))) (PreEscaped(style)) }
            }
            body class=(class) { main { (content) } }
        }
    };
    page.into_string()
}
