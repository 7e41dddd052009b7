//! Tenants, namespaces and policies.

mod age;
mod delays;
mod delivery;
mod enforcement;
mod expiry;
mod forms;
mod inactive;
mod inert;
mod routes;
mod spelling;
mod tenancy;
mod unconsumed;
mod unset;

use folio::Server;
use serde_json::{Value, json};

use crate::client::{change, http};

const NAMESPACE: &str = "namespaces/public/default";
const TOPIC: &str = "persistent/public/default/orders";
const AGE_QUOTA: &str = "backlogQuota?backlogQuotaType=message_age";

/// Returns the JSON at `path`, or `null` if the response is empty.
#[track_caller]
fn get(server: &Server, path: &str) -> Value {
    let (status, body) = http(server, "GET", path, "");
    assert!([200, 204].contains(&status), "{path}: {status} {body}");
    if body.is_empty() { Value::Null } else { serde_json::from_str(&body).unwrap() }
}

#[track_caller]
fn set(server: &Server, owner: &str, policy: &str, value: &Value) {
    change(server, "POST", &format!("{owner}/{policy}"), &value.to_string());
}

#[track_caller]
fn remove(server: &Server, owner: &str, policy: &str) {
    change(server, "DELETE", &format!("{owner}/{policy}"), "");
}

/// Asserts that a request fails with `status` and a reason that contains `text`.
#[track_caller]
fn assert_refused(server: &Server, (method, path, body): (&str, &str, &str), status: u16, text: &str) {
    let response = http(server, method, path, body);
    let reason = serde_json::from_str::<Value>(&response.1).unwrap_or_default()["reason"].take();
    assert!(
        response.0 == status && reason.as_str().is_some_and(|reason| reason.contains(text)),
        "{method} {path} {body}: {response:?}"
    );
}

fn retention(minutes: i64, megabytes: i64) -> Value {
    json!({ "retentionTimeInMinutes": minutes, "retentionSizeInMB": megabytes })
}

fn quota(bytes: i64, policy: &str) -> Value {
    json!({ "limit": bytes, "limitSize": bytes, "limitTime": -1, "policy": policy })
}

fn age_quota(seconds: i64, policy: &str) -> Value {
    json!({ "limit": -1, "limitSize": -1, "limitTime": seconds, "policy": policy })
}

fn publish_rate(messages: i64, bytes: i64) -> Value {
    json!({ "publishThrottlingRateInMsg": messages, "publishThrottlingRateInByte": bytes })
}

/// Returns a dispatch rate whose allowance is not renewed during a test.
fn daily(messages: i64) -> Value {
    json!({
        "dispatchThrottlingRateInMsg": messages,
        "dispatchThrottlingRateInByte": -1,
        "relativeToPublishRate": false,
        "ratePeriodInSecond": 86_400,
    })
}
