//! The frame of a page.

/// Returns a page. `style` adds to the common style sheet.
pub fn render_page(title: &str, style: &str, body: &str) -> String {
    format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
         <meta name=\"color-scheme\" content=\"light dark\">\
         <title>{title}</title><style>{}{style}</style></head><body><main>{body}</main></body></html>\n",
        include_str!("style.css")
    )
}

/// Returns a section of a page. All three arguments are HTML.
pub fn render_section(title: &str, legend: &str, content: &str) -> String {
    format!("<section><h2>{title}</h2><p class=\"legend\">{legend}</p>{content}</section>\n")
}

/// Returns a plot's legend from pairs of a CSS class and a name: each name behind the colour of its class.
pub fn render_legend<'a>(keys: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    keys.into_iter().map(|(class, name)| format!("<i class=\"{class}\"></i>{name} ")).collect()
}

/// Returns text that HTML and XML show as it is.
pub fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
