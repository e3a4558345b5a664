//! Assembles the web page served at `/`. It is a single document with inline style and script, so
//! it needs no external resources and works under any path prefix of a proxy.

use std::sync::LazyLock;

use axum::http::{HeaderName, header};
use axum::response::{Html, IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest as _, Sha256};

const TEMPLATE: &str = include_str!("web/page.html");
const STYLE: &str = include_str!("web/page.css");
/// The files share one scope: the last file uses the definitions of the earlier ones.
const SCRIPT: &str = concat!(
    "\"use strict\";\n",
    include_str!("web/text.js"),
    include_str!("web/verdict.js"),
    include_str!("web/chart.js"),
    include_str!("web/commands.js"),
    include_str!("web/page.js"),
);

static DOCUMENT: LazyLock<String> =
    LazyLock::new(|| TEMPLATE.replace("{{style}}", STYLE).replace("{{script}}", SCRIPT));

/// The document's content security policy.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    format!(
        "default-src 'none'; script-src '{}'; style-src '{}'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        hash(SCRIPT),
        hash(STYLE)
    )
});

pub(super) async fn page() -> Response {
    let headers: [(HeaderName, &str); 4] = [
        (header::CONTENT_SECURITY_POLICY, &POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, Html(DOCUMENT.as_str())).into_response()
}

/// The hash by which a content security policy allows an inline script or style.
fn hash(text: &str) -> String {
    format!("sha256-{}", STANDARD.encode(Sha256::digest(text)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_fetched_from_elsewhere() {
        let namespace = "http://www.w3.org/2000/svg";
        let document = DOCUMENT.replace(namespace, "");
        for outside in ["http://", "https://", "url(", "@import", "{{", "innerHTML"] {
            assert!(!document.contains(outside), "{outside}");
        }
        assert_eq!(document.matches("</script>").count(), 1);
        assert_eq!(document.matches("</style>").count(), 1);
    }
}
