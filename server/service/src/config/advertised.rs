//! Parses `advertisedListeners`.

use std::collections::BTreeSet;

use super::Settings;
use super::values::{Form, Host, Name, Range};

const SCHEMES: [&str; 4] = ["pulsar", "pulsar+ssl", "http", "https"];
/// The maximum number of URLs. In a cluster, they are part of the broker's record in etcd.
const MAX_URLS: usize = 32;

/// One URL of a named listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerUrl {
    pub(crate) listener: String,
    pub(crate) scheme: &'static str,
    pub(crate) url: String,
}

impl Settings {
    /// Returns the listener that a lookup names, unless that is none or the internal one, which is the default.
    pub fn external_listener<'a>(&self, name: &'a str) -> Option<&'a str> {
        (!name.is_empty() && name != self.internal_listener).then_some(name)
    }
}

fn parse_item(item: &str) -> Option<ListenerUrl> {
    let (listener, url) = item.split_once(':')?;
    let (scheme, address) = url.trim().split_once("://")?;
    let scheme = SCHEMES.into_iter().find(|known| known.eq_ignore_ascii_case(scheme))?;
    let (host, port) = address.trim_end_matches('/').rsplit_once(':')?;
    let (host, port): (String, u16) = (Host.parse(host).ok()?, Range(1, u16::MAX).parse(port).ok()?);
    let host = if host.contains(':') { format!("[{host}]") } else { host };
    let listener = Name(64, "-_.").parse(listener.trim()).ok()?;
    Some(ListenerUrl { listener, scheme, url: format!("{scheme}://{host}:{port}") })
}

/// A comma-separated list of `name:scheme://host:port`.
pub(super) struct ListenerUrls;

impl Form<Vec<ListenerUrl>> for ListenerUrls {
    fn parse(&self, text: &str) -> Result<Vec<ListenerUrl>, String> {
        let items = text.split(',').filter(|item| !item.trim().is_empty());
        let urls: Option<Vec<_>> = items.map(parse_item).collect();
        let urls = urls.filter(|urls| urls.len() <= MAX_URLS).ok_or_else(|| {
            format!(
                "a list of up to {MAX_URLS} items such as `external:pulsar://host:6650`, with the schemes {}",
                SCHEMES.join(", ")
            )
        })?;
        let distinct: BTreeSet<_> = urls.iter().map(|url| (&url.listener, url.scheme)).collect();
        if distinct.len() < urls.len() {
            return Err("a list in which each listener has at most one URL of each scheme".to_owned());
        }
        Ok(urls)
    }

    fn show(&self, urls: &Vec<ListenerUrl>) -> String {
        urls.iter().map(|url| format!("{}:{}", url.listener, url.url)).collect::<Vec<_>>().join(",")
    }
}
