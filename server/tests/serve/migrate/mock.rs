//! The admin API of a Pulsar that has one topic. A second port stands for the broker that owns it.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use serde_json::{Value, json};

use super::{NAMESPACE, TOPIC};
use crate::http::Request;

pub(super) const TOKEN: &str = "token-for-pulsar";
pub(super) const SETTINGS: &str = "brokers/configuration/runtime";

pub(super) type Edit = fn(&mut Value);

#[derive(Default)]
pub(super) struct State {
    /// The response to GET on each path. PUT and POST replace it.
    pub(super) values: BTreeMap<String, Value>,
    /// A header of the response on each path.
    pub(super) headers: BTreeMap<String, &'static str>,
    /// The requests other than GET, as `METHOD PATH BODY`.
    pub(super) changes: Vec<String>,
    /// The paths of the GET requests.
    pub(super) reads: Vec<String>,
    /// A path whose changes are refused, with a reason that quotes the body.
    pub(super) refused: Option<String>,
    /// A path whose changes are accepted, but have no effect.
    pub(super) ignored: Option<String>,
    /// A path whose request changes the topic's `internalStats`.
    pub(super) trigger: Option<(String, Edit)>,
    /// The address of Folio's admin API.
    folio: Option<SocketAddr>,
}

impl State {
    pub(super) fn at(&mut self, path: &str) -> &mut Value {
        self.values.entry(path.to_owned()).or_default()
    }

    /// Returns `true` if a replicator would start at the first entry, and Folio would retain its copies.
    fn is_ready_to_replicate(&self) -> bool {
        let get = |path: &str| {
            let text = Request::get(&format!("/admin/v2/{path}")).send(self.folio.unwrap()).text();
            serde_json::from_str::<Value>(&text).unwrap_or_default()
        };
        let stats = format!("{TOPIC}/stats");

        matches!(
            self.values[SETTINGS]["replicationStartAt"].as_str(),
            Some("earliest" | "Earliest" | "-1:-1:-1")
        ) && get(&format!("{NAMESPACE}/retention"))["retentionTimeInMinutes"] == -1
            && get(&stats)["subscriptions"]["s"].is_object()
                == self.values[&stats]["subscriptions"]["s"].is_object()
    }

    fn respond(&mut self, method: &str, path: &str, body: &str) -> (u16, Value) {
        if let Some((_, edit)) = self.trigger.take_if(|(trigger, _)| trigger == path) {
            edit(self.at(&format!("{TOPIC}/internalStats")));
        }
        if method == "GET" {
            self.reads.push(path.to_owned());
            let status =
                if self.values.contains_key(path) || self.headers.contains_key(path) { 200 } else { 404 };
            return (status, self.values.get(path).cloned().unwrap_or_default());
        }
        if self.refused.as_deref() == Some(path) {
            return (412, json!({ "reason": format!("refused {body}") }));
        }
        if self.ignored.as_deref() == Some(path) {
            return (200, Value::Null);
        }
        if path.ends_with("/replication") && !self.is_ready_to_replicate() {
            return (412, json!({ "reason": "the replicator was started too early" }));
        }

        self.changes.push(format!("{method} {path} {body}").trim_end().to_owned());
        *self.at(path) = serde_json::from_str(body).unwrap_or_default();
        if let Some(value) = path.strip_prefix("brokers/configuration/replicationStartAt/") {
            self.at(SETTINGS)["replicationStartAt"] = value.into();
        }
        if path == format!("{NAMESPACE}/replication") {
            self.at(NAMESPACE)["replication_clusters"] = self.values[path].clone();
            self.set_cursor("pulsar.repl.new", "9:3", "[]");
        }
        (200, Value::Null)
    }

    pub(super) fn set_cursor(&mut self, name: &str, mark_delete: &str, ranges: &str) {
        self.at(&format!("{TOPIC}/internalStats"))["cursors"][name] =
            json!({ "markDeletePosition": mark_delete, "individuallyDeletedMessages": ranges });
    }
}

pub(super) struct Pulsar {
    pub(super) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Pulsar {
    /// The topic has the entries 7:0 to 7:3 and 9:0 to 9:3, which the subscription `s` has not acknowledged.
    pub(super) fn start(folio: SocketAddr) -> Self {
        let mut state = State { folio: Some(folio), ..State::default() };
        *state.at(SETTINGS) = json!({
            "clusterName": "old",
            "replicationStartAt": "latest",
            "maxMessageSize": "1000000",
            "topicLevelPoliciesEnabled": "true",
            "systemTopicEnabled": "true",
        });
        *state.at("brokers/version") = json!("5.0.1");
        *state.at("brokers/old") = json!(["broker:8080"]);
        *state.at("clusters/old") = json!({});
        *state.at("tenants") = json!(["pulsar", "shop"]);
        *state.at("tenants/shop") = json!({ "adminRoles": ["ops"], "allowedClusters": ["old"] });
        *state.at("namespaces/shop") = json!(["shop/eu"]);
        *state.at(NAMESPACE) = json!({ "replication_clusters": ["old"] });
        *state.at(&format!("{NAMESPACE}/replication")) = json!(["old"]);
        *state.at("persistent/shop/eu") =
            json!(["persistent://shop/eu/orders", "persistent://shop/eu/__change_events"]);
        *state.at("persistent/shop/eu/partitioned") = json!([]);
        *state.at("non-persistent/shop/eu/partitioned") = json!([]);
        *state.at(&format!("{TOPIC}/stats")) =
            json!({ "publishers": [], "subscriptions": { "s": { "consumers": [], "isDurable": true } } });
        *state.at(&format!("{TOPIC}/internalStats")) = json!({
            "lastConfirmedEntry": "9:3",
            "totalSize": 800,
            "state": "LedgerOpened",
            "ledgers": [{ "ledgerId": 7, "entries": 4 }, { "ledgerId": 9, "entries": 0 }],
        });
        state.set_cursor("s", "7:-1", "[]");

        let state = Arc::new(Mutex::new(state));
        let owner = listen(&state, None);
        Self { address: listen(&state, Some(owner)), state }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

fn listen(state: &Arc<Mutex<State>>, owner: Option<SocketAddr>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let state = Arc::clone(state);

    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let state = Arc::clone(&state);
            let mut socket = BufReader::new(socket);
            thread::spawn(move || while answer(&mut socket, &state, owner).is_some() {});
        }
    });
    address
}

/// Answers one request. Returns `None` once the connection is closed.
fn answer(socket: &mut BufReader<TcpStream>, state: &Mutex<State>, owner: Option<SocketAddr>) -> Option<()> {
    let head: Vec<_> = socket.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let header = |prefix| head.iter().find_map(|line| line.strip_prefix(prefix));
    let (method, target) = head.first()?.strip_suffix(" HTTP/1.1")?.split_once(' ')?;
    let path = target.strip_prefix("/admin/v2/")?.split('?').next()?;
    let mut body = String::new();
    socket.take(header("content-length: ").unwrap_or("0").parse().ok()?).read_to_string(&mut body).ok()?;

    let mut state = state.lock().unwrap();
    let global = format!("{path}?isGlobal=true");
    let path = if target.ends_with(&global) { global.as_str() } else { path };
    let mut extra = state.headers.get(path).map_or_default(|line| format!("{line}\r\n"));
    let (status, value) = if header("authorization: Bearer ") != Some(TOKEN) {
        (401, json!({ "reason": "unknown token" }))
    } else if header("x-pulsar-auth-method-name: ") != Some("token") {
        (401, json!({ "reason": "`strictAuthMethod` needs the name of the method" }))
    } else if let Some(owner) = owner.filter(|_| path.starts_with(TOPIC)) {
        extra = format!("location: http://{owner}{target}\r\n");
        (307, Value::Null)
    } else {
        state.respond(method, path, &body)
    };

    let text = value.to_string();
    let response = format!("HTTP/1.1 {status} Status\r\n{extra}content-length: {}\r\n\r\n{text}", text.len());
    socket.get_mut().write_all(response.as_bytes()).ok()
}
