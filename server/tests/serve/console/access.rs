//! Who may open a page, and which requests of a browser are accepted.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio::Server;

use super::{ORDERS, send};
use crate::client::{change, server};
use crate::security::{grant, http_as, secured, token};

const SKIP: &str = "/admin/v2/persistent/public/default/orders/subscription/billing/skip_all";
const CONSOLE: &str = "X-Folio-Console: 1\r\n";

fn password(role: &str) -> String {
    format!("Authorization: Basic {}\r\n", STANDARD.encode(format!("any:{}", token(role))))
}

fn status(server: &Server, method: &str, path: &str, headers: &str) -> u16 {
    send(server.http_address(), method, path, headers).status
}

#[test]
fn pages_and_actions_need_the_permissions_of_the_admin_api() {
    let server = secured(&[]).in_memory().unwrap();
    for role in ["produce", "consume", "admin"] {
        grant(&server, role, &[role]);
    }
    for name in ["billing", "reserved"] {
        let path = format!("persistent/public/default/orders/subscription/{name}");
        assert_eq!(http_as(&server, "root", "PUT", &path, "").0, 204);
    }
    let reserve = "namespaces/public/default/permissions/subscription/reserved";
    assert_eq!(http_as(&server, "root", "POST", reserve, r#"["other"]"#).0, 204);
    for (method, path, allowed) in [
        ("GET", "/".to_owned(), "root"),
        ("GET", ORDERS.to_owned(), "root admin consume produce"),
        ("GET", format!("{ORDERS}/schemas"), "root admin consume produce"),
        ("GET", format!("{ORDERS}/messages"), "root admin consume"),
        ("GET", format!("{ORDERS}/subscription/billing/messages"), "root admin consume"),
        ("GET", format!("{ORDERS}/subscription/reserved/messages"), "root admin"),
        ("GET", format!("{ORDERS}/policies"), "root admin"),
        ("GET", "/console/namespaces/public/default".to_owned(), "root admin consume produce"),
        ("GET", format!("{ORDERS}/deletion"), "root admin"),
        ("GET", format!("{ORDERS}/subscription/reserved/deletion"), "root admin"),
        ("POST", format!("{ORDERS}/subscription/billing/skip?choice=all"), "root admin consume"),
        ("POST", format!("{ORDERS}/subscription/reserved/reset?choice=oldest"), "root admin"),
        ("POST", SKIP.to_owned(), "root admin consume"),
    ] {
        let own =
            if method == "POST" { format!("{CONSOLE}Origin: http://localhost\r\n") } else { String::new() };
        let challenge = send(server.http_address(), method, &path, &own);
        assert!(challenge.status == 401 && challenge.head.contains("Basic realm"), "{path}");
        for role in ["root", "admin", "consume", "produce", "stranger"] {
            let status = status(&server, method, &path, &format!("{own}{}", password(role)));
            assert!(
                if allowed.contains(role) { status < 300 } else { status == 403 },
                "{path} as {role}: {status}"
            );
        }
    }
    let compacted = format!("{ORDERS}/subscription/__compaction/deletion");
    assert_eq!(status(&server, "DELETE", &compacted, &format!("{CONSOLE}{}", password("consume"))), 403);

    // A browser sends a saved password with the requests that any page causes.
    assert_eq!(status(&server, "GET", "/admin/v2/tenants", &password("root")), 401);
    assert_eq!(status(&server, "POST", SKIP, &password("root")), 401);
}

#[test]
fn only_the_consoles_own_origin_can_change_or_load_anything() {
    let server = server();
    change(&server, "PUT", "persistent/public/default/orders/subscription/billing", "");
    for (headers, expected) in [
        (format!("{CONSOLE}Origin: http://localhost\r\n"), 204),
        // A proxy has changed the host.
        (format!("{CONSOLE}Origin: https://folio.example\r\nSec-Fetch-Site: same-origin\r\n"), 204),
        ("Origin: http://localhost\r\n".to_owned(), 403),
        (format!("{CONSOLE}Origin: http://localhost:3000\r\n"), 403),
        (format!("{CONSOLE}Origin: http://localhost\r\nSec-Fetch-Site: same-site\r\n"), 403),
        (format!("{CONSOLE}Origin: null\r\n"), 403),
    ] {
        assert_eq!(status(&server, "POST", SKIP, &headers), expected, "{headers}");
    }
    let preflight = "Origin: http://other.example\r\nAccess-Control-Request-Headers: x-folio-console\r\n";
    assert_eq!(status(&server, "OPTIONS", SKIP, preflight), 403);
    for (destination, expected) in [("document", 200), ("iframe", 403), ("image", 403), ("empty", 403)] {
        let headers = format!("Sec-Fetch-Site: cross-site\r\nSec-Fetch-Dest: {destination}\r\n");
        assert_eq!(
            status(&server, "GET", &format!("{ORDERS}/messages"), &headers),
            expected,
            "{destination}"
        );
    }
}

#[test]
fn a_host_name_that_a_page_controls_can_never_change_anything() {
    let browser = "Host: other.example\r\nUser-Agent: Mozilla/5.0\r\n";
    let action = format!("{browser}{CONSOLE}Origin: http://other.example\r\nSec-Fetch-Site: same-origin\r\n");
    for (is_open, expected) in [(false, 403), (true, 200)] {
        let server = Server::builder().allow_unauthenticated(is_open).in_memory().unwrap();
        change(&server, "PUT", "persistent/public/default/orders/subscription/billing", "");
        assert_eq!(status(&server, "GET", ORDERS, browser), expected);
        assert_eq!(status(&server, "POST", SKIP, &action), 403);
    }
}

#[test]
fn failure_is_a_page_whose_links_its_reader_may_follow() {
    let server = secured(&[]).in_memory().unwrap();
    grant(&server, "consume", &["consume"]);
    assert_eq!(http_as(&server, "root", "PUT", "persistent/public/default/orders", "").0, 204);

    let namespace = "/console/namespaces/public/default";
    for (role, path, expected_status, expected_links) in [
        ("consume", format!("{ORDERS}/policies"), 403, vec![ORDERS, namespace]),
        ("consume", format!("{ORDERS}-missing/messages"), 404, vec![namespace]),
        ("consume", format!("{ORDERS}/messages?whole=maybe"), 400, vec![ORDERS, namespace]),
        ("consume", "/".to_owned(), 403, vec![namespace]),
        ("stranger", ORDERS.to_owned(), 403, vec![]),
        ("root", "/console/unknown".to_owned(), 404, vec!["/"]),
    ] {
        let response = send(server.http_address(), "GET", &path, &password(role));
        assert_eq!(response.status, expected_status, "{path} as {role}");
        assert!(response.head.contains("content-type: text/html"), "{path} as {role}");

        let links = response.all("<p><a href=\"", "\"");
        assert_eq!(links, expected_links, "{path} as {role}");
        assert!(links.iter().all(|link| status(&server, "GET", link, &password(role)) == 200));
    }
}

#[test]
fn only_a_browser_gets_a_page_for_a_failure_outside_the_console() {
    let server = server();
    for (headers, content_type) in [
        ("Upgrade-Insecure-Requests: 1\r\n", "text/html"),
        ("Sec-Fetch-Dest: document\r\n", "text/html"),
        ("Accept: text/html, image/gif, */*\r\n", "application/json"),
    ] {
        let response = send(server.http_address(), "GET", "/index.html", headers);
        assert_eq!(response.status, 404);
        assert!(response.head.contains(&format!("content-type: {content_type}")), "{headers}");
    }

    for path in ["/console", "/console/"] {
        assert!(send(server.http_address(), "GET", path, "").head.contains("location: /\r\n"), "{path}");
    }
}
