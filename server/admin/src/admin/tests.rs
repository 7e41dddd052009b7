//! Sends every route of the table a request with each kind of token.

mod costs;
mod full_disk;
mod shadow;

use std::net::Ipv4Addr;
use std::sync::Arc;

use axum::body::Body;
use axum::http::{Method, Request, StatusCode, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folio_broker::BrokerBuilder;
use folio_net::accept::Entrance;
use folio_service::catalog::Key;
use folio_service::config::Settings;
use folio_service::security::{ADMIN_ROLES, PERMISSIONS, Secret, Security};
use folio_service::service::Service;
use folio_service::transport::Client;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};

use super::probes::{LIVENESS, READINESS};
use super::test_util::example;
use super::{Access, Admin, routes};

const KEY: [u8; 32] = [7; 32];

/// Each role, with the levels of access that it has to the namespace `shop/eu`, apart from `Authenticated`.
const ROLES: [(&str, &[Access]); 8] = {
    use Access::{Consume, Lookup, Metrics, NamespaceAdmin, Produce, Superuser, TenantAdmin};
    [
        ("stranger", &[]),
        ("admin-of-other-namespace", &[]),
        ("admin-of-other-tenant", &[]),
        ("producer", &[Lookup, Produce]),
        ("consumer", &[Lookup, Consume]),
        ("namespace-admin", &[Lookup, Produce, Consume, NamespaceAdmin]),
        ("tenant-admin", &[Lookup, Produce, Consume, NamespaceAdmin, TenantAdmin]),
        ("root", &[Lookup, Produce, Consume, NamespaceAdmin, TenantAdmin, Superuser, Metrics]),
    ]
};

fn token(claims: &Value, key: &[u8]) -> String {
    jsonwebtoken::encode(&Header::default(), claims, &EncodingKey::from_secret(key).unwrap()).unwrap()
}

struct Fixture {
    service: Arc<Service>,
    router: TowerToHyperService<axum::Router>,
}

impl Fixture {
    fn new() -> Self {
        let mut settings = Settings::default();
        settings.security.is_authenticating = true;
        settings.security.token_secret_key = Some(Secret(format!("data:;base64,{}", STANDARD.encode(KEY))));
        settings.security.superusers.insert("root".to_owned());
        let security = Security::new(&settings.security, false).unwrap();
        let service = Service::start(settings, security, None, BrokerBuilder::in_memory).unwrap();
        let admin = Admin::new(Arc::clone(&service), Entrance::new().0);
        Self { service, router: TowerToHyperService::new(routes().into_router(admin)) }
    }

    /// Stores the permissions of [`ROLES`], which an earlier request may have deleted.
    async fn grant(&self) {
        let of_namespace =
            json!({ "producer": ["produce"], "consumer": ["consume"], "namespace-admin": ["admin"] });
        for (key, field, value) in [
            (Key::namespace("shop/eu"), PERMISSIONS, of_namespace),
            (Key::namespace("shop/us"), PERMISSIONS, json!({ "admin-of-other-namespace": ["admin"] })),
            (Key::tenant("shop"), ADMIN_ROLES, json!(["tenant-admin"])),
            (Key::tenant("bank"), ADMIN_ROLES, json!(["admin-of-other-tenant"])),
        ] {
            self.service.catalog.set(&key, field, value).await.unwrap();
        }
    }

    async fn status(
        &self,
        method: &Method,
        path: &str,
        headers: &[(header::HeaderName, &str)],
    ) -> StatusCode {
        self.grant().await;
        let address = (Ipv4Addr::LOCALHOST, 1).into();
        let mut request = Request::builder().method(method).uri(path).header(header::HOST, "localhost");
        for (name, value) in headers {
            request = request.header(name, *value);
        }
        let request = request.extension(Arc::new(Client::new(address, address, false)));
        self.router.call(request.body(Body::empty()).unwrap()).await.unwrap().status()
    }

    async fn status_with(&self, method: &Method, path: &str, token: &str) -> StatusCode {
        self.status(method, path, &[(header::AUTHORIZATION, &format!("Bearer {token}"))]).await
    }
}

#[tokio::test]
async fn every_route_refuses_missing_expired_and_wrongly_signed_tokens() {
    let fixture = Fixture::new();
    let unsigned = format!("eyJhbGciOiJub25lIn0.{}.", STANDARD.encode(r#"{"sub": "root"}"#));
    let invalid = [
        ("expired", token(&json!({ "sub": "root", "exp": 1 }), &KEY)),
        ("wrongly signed", token(&json!({ "sub": "root" }), &[8; 32])),
        ("unsigned", unsigned),
        ("without a role", token(&json!({}), &KEY)),
    ];
    let protected = routes().0.into_iter().filter(|route| !matches!(&*route.path, LIVENESS | READINESS));
    let known = protected.map(|route| (route.method, example(&route.path)));
    let unknown = [(Method::GET, "/unknown".to_owned()), (Method::PATCH, "/admin/v2/tenants".to_owned())];
    for (method, path) in known.chain(unknown) {
        assert_eq!(fixture.status(&method, &path, &[]).await, StatusCode::UNAUTHORIZED, "{method} {path}");
        for (kind, token) in &invalid {
            let status = fixture.status_with(&method, &path, token).await;
            assert_eq!(status, StatusCode::UNAUTHORIZED, "{method} {path}: {kind}");
        }
    }
}

#[tokio::test]
async fn every_route_admits_exactly_the_roles_that_have_its_access() {
    let fixture = Fixture::new();
    for route in routes().0 {
        let (method, path) = (&route.method, example(&route.path));
        for (role, levels) in ROLES {
            let status = fixture.status_with(method, &path, &token(&json!({ "sub": role }), &KEY)).await;
            let is_allowed = route.access <= Access::Authenticated || levels.contains(&route.access);
            assert_ne!(status, StatusCode::UNAUTHORIZED, "{method} {path} as {role}");
            assert_eq!(status != StatusCode::FORBIDDEN, is_allowed, "{method} {path} as {role}: {status}");
        }
    }
}

#[tokio::test]
async fn every_route_refuses_web_pages() {
    let (fixture, bearer) = (Fixture::new(), format!("Bearer {}", token(&json!({ "sub": "root" }), &KEY)));
    for route in routes().0 {
        let mut headers =
            vec![(header::AUTHORIZATION, bearer.as_str()), (header::ORIGIN, "https://example.com")];
        // WebSocket libraries send an origin and a token too.
        if route.path.starts_with("/ws/") {
            headers.push((header::USER_AGENT, "Mozilla/5.0"));
        }
        let status = fixture.status(&route.method, &example(&route.path), &headers).await;
        assert_eq!(status, StatusCode::FORBIDDEN, "{} {}", route.method, route.path);
    }
}

/// The tests above take each route's access from the table. This one checks the table.
#[test]
fn only_the_listed_changes_and_messages_need_less_than_an_administrator() {
    for route in routes().0 {
        let (path, is_change) = (route.path.as_str(), route.method != Method::GET);
        let lowest = if path.contains("subscription/") || path.contains("/entry/") || path.contains("examine")
        {
            Access::Consume
        } else if path.starts_with("/topics/") || path.starts_with("/ws/v2/producer/") {
            Access::Produce
        } else if path.starts_with("/ws/v2/") || path.ends_with("/backlogSize") {
            Access::Consume
        } else if path.starts_with("/ws/v3/") || path.ends_with("PermissionsOnTopics") {
            // The topics are in the query or the body, so the session or the handler checks them.
            Access::Authenticated
        } else if path.starts_with("/admin/v2/schemas/") && route.method != Method::DELETE {
            Access::Lookup
        } else if path.contains("{namespace}") {
            if is_change { Access::NamespaceAdmin } else { Access::Lookup }
        } else if path.contains("{tenant}") && !is_change {
            Access::TenantAdmin
        } else if matches!(path, LIVENESS | READINESS) {
            Access::Public
        } else if ["/clusters", "/brokers/health", "/brokers/ready", "/brokers/version"]
            .iter()
            .any(|end| path.ends_with(end))
        {
            Access::Authenticated
        } else {
            Access::Superuser
        };
        assert!(route.access >= lowest, "{} {path} needs only {:?}", route.method, route.access);
    }
}

#[tokio::test]
async fn an_encoded_slash_does_not_reach_another_namespace() {
    let (fixture, token) = (Fixture::new(), token(&json!({ "sub": "namespace-admin" }), &KEY));
    for path in ["/admin/v2/namespaces/shop%2Feu", "/admin/v2/namespaces/shop/eu%2Fx/permissions"] {
        let status = fixture.status_with(&Method::GET, path, &token).await;
        assert_eq!(status, StatusCode::PRECONDITION_FAILED, "{path}");
    }
}

#[test]
fn paths_are_decoded_as_the_clients_encode_them() {
    for (sent, routed) in [
        (
            "/admin/v2/persistent/t/n//a+b%2Bc/subscription/d+e",
            "/admin/v2/persistent/t/n/a%20b%2Bc/subscription/d%20e",
        ),
        ("/admin/v2/clusters/", "/admin/v2/clusters"),
        ("/", "/"),
        ("/lookup/v2/topic/persistent/t/n/a+b", "/lookup/v2/topic/persistent/t/n/a%20b"),
        ("/admin/v2/namespaces/t/n/permissions/a+b", "/admin/v2/namespaces/t/n/permissions/a+b"),
    ] {
        let mut uri = format!("{sent}?force=true").parse().unwrap();
        super::guard::normalize_path(&mut uri);
        assert_eq!((uri.path(), uri.query()), (routed, Some("force=true")));
    }
}
