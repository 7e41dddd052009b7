//! Tests what is refused as a whole: configurations, and requests that a web page could have made.

use std::process::Command;

use super::{secured, token};
use crate::http::Request;

#[test]
fn a_program_with_a_token_may_send_a_browsers_headers_to_any_host_name() {
    let settings = [("anonymousUserRole", "guest"), ("authenticateMetricsEndpoint", "false")];
    let server = secured(&settings).in_memory().unwrap();
    let bearer = |token: &str| format!("Authorization: Bearer {token}\r\n");
    for path in ["/admin/v2/clusters", "/metrics"] {
        for (header, status) in [(bearer(&token("app")), 200), (bearer("x"), 401), (String::new(), 403)] {
            // As Node's `fetch` sends them.
            let headers = format!("host: folio:8080\r\naccept-language: *\r\nuser-agent: node\r\n{header}");
            let response = Request::get(path).headers(&headers).send(server.http_address());
            assert_eq!(response.status, status, "{path} {header}");
        }
    }
}

#[test]
fn a_refused_configuration_names_every_key_of_every_source() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("folio.conf");
    std::fs::write(&file, "entryFilterNames=hunter2\nclusterName=eu\ntlsKeyStorePassword=hunter2\n").unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_folio"))
        .args(["serve", "--set", "tlsCiphers=hunter2", "--set", "colour=red", "--config"])
        .arg(&file)
        .envs([("PULSAR_PREFIX_strictAuthMethod", "true"), ("PULSAR_PREFIX_kinitCommand", "hunter2")])
        .current_dir(folder.path())
        .output()
        .unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2));
    for key in [
        "entryFilterNames",
        "tlsKeyStorePassword",
        "strictAuthMethod",
        "kinitCommand",
        "tlsCiphers",
        "colour",
    ] {
        assert!(error.contains(&format!("`{key}`")) && !error.contains("hunter2"), "{key}: {error}");
    }
}
