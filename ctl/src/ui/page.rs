//! The frame and the common style of a report: one HTML file without scripts and without other files.

use maud::{DOCTYPE, Markup, PreEscaped, html};

/// `class` is that of the body. `style` is the CSS that only this report needs.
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
