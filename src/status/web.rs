//! Assembles the web page served at `/`. It is a single document with inline style and script, so
//! it needs no external resources and works under any path prefix of a proxy.

use axum::http::{HeaderName, header};
use axum::response::{Html, IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest as _, Sha256};

const DOCUMENT: &str = include_str!("web/page.html");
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

/// The document and its content security policy.
#[derive(Clone, Debug)]
pub(super) struct WebPage {
    document: String,
    policy: String,
}

impl WebPage {
    pub(super) fn new() -> Self {
        let document = DOCUMENT.replace("{{style}}", STYLE);
        Self {
            document: document.replace("{{script}}", SCRIPT),
            policy: format!(
                "default-src 'none'; script-src '{}'; style-src '{}'; connect-src 'self'; img-src data:; \
                 base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
                hash(SCRIPT),
                hash(STYLE)
            ),
        }
    }

    pub(super) fn response(&self) -> Response {
        let headers: [(HeaderName, &str); 4] = [
            (header::CONTENT_SECURITY_POLICY, &self.policy),
            (header::CACHE_CONTROL, "no-store"),
            (header::REFERRER_POLICY, "no-referrer"),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        (headers, Html(self.document.clone())).into_response()
    }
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
        let web = WebPage::new();
        let namespace = "http://www.w3.org/2000/svg";
        let document = web.document.replace(namespace, "");
        for outside in ["http://", "https://", "url(", "@import", "{{", "innerHTML"] {
            assert!(!document.contains(outside), "{outside}");
        }
        assert_eq!(document.matches("</script>").count(), 1);
        assert_eq!(document.matches("</style>").count(), 1);
    }
}
