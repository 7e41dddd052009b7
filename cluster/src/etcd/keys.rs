//! Translates transactions to etcd's messages, and adds and removes the cluster's key prefix.

use super::proto::{self, DeleteRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse};
use crate::error::Error;
use crate::kv::{Compare, KeyValue, LeaseId, Op, Reply, Txn};

const MAX_PREFIX_BYTES: usize = 256;

/// The keys of one cluster. `key` is stored as `<prefix>/:key`.
///
/// A prefix cannot contain `:`, so the keys of two different prefixes never overlap.
pub(super) struct KeySpace(String);

impl KeySpace {
    pub(super) fn new(prefix: &str) -> Result<Self, Error> {
        if prefix.is_empty() || prefix.len() > MAX_PREFIX_BYTES {
            return Err(Error::Config(format!("the etcd prefix must have 1 to {MAX_PREFIX_BYTES} bytes")));
        }
        if prefix.contains(|c: char| c == ':' || c.is_control()) {
            let problem = format!("the etcd prefix {prefix:?} must not contain `:` or control characters");
            return Err(Error::Config(problem));
        }
        Ok(Self(format!("{}/:", prefix.trim_end_matches('/'))))
    }

    fn key(&self, key: &str) -> Vec<u8> {
        [self.0.as_bytes(), key.as_bytes()].concat()
    }

    /// Returns the first key after all those that start with `prefix`.
    fn end(&self, prefix: &str) -> Vec<u8> {
        let mut end = self.key(prefix);
        if let Some(last) = end.last_mut() {
            // UTF-8 has no byte 0xff.
            *last += 1;
        }
        end
    }

    pub(super) fn get(&self, key: &str) -> RangeRequest {
        RangeRequest { key: self.key(key), ..RangeRequest::default() }
    }

    pub(super) fn request(&self, txn: Txn) -> TxnRequest {
        TxnRequest {
            compare: txn.when.into_iter().map(|compare| self.compare(compare)).collect(),
            success: txn.then.into_iter().map(|op| self.op(op)).collect(),
            failure: txn.otherwise.into_iter().map(|op| self.op(op)).collect(),
        }
    }

    fn compare(&self, compare: Compare) -> proto::Compare {
        use proto::Compare as Raw;
        let revision = |key: &str, result, revision| Raw {
            result,
            target: Raw::TARGET_MOD_REVISION,
            key: self.key(key),
            mod_revision: Some(revision),
            ..Raw::default()
        };
        let value = |key: &str, result, value| Raw {
            result,
            target: Raw::TARGET_VALUE,
            key: self.key(key),
            value: Some(value),
            ..Raw::default()
        };
        match compare {
            Compare::Revision(key, expected) => revision(&key, Raw::RESULT_EQUAL, expected),
            Compare::Exists(key) => revision(&key, Raw::RESULT_GREATER, 0),
            Compare::NoKeys(prefix) => {
                Raw { range_end: self.end(&prefix), ..revision(&prefix, Raw::RESULT_EQUAL, 0) }
            }
            Compare::UnchangedSince(prefix, since) => {
                Raw { range_end: self.end(&prefix), ..revision(&prefix, Raw::RESULT_LESS, since + 1) }
            }
            Compare::ValueLess(key, bound) => value(&key, Raw::RESULT_LESS, bound),
            Compare::ValueGreater(key, bound) => value(&key, Raw::RESULT_GREATER, bound),
        }
    }

    fn op(&self, op: Op) -> RequestOp {
        let mut request = RequestOp::default();
        match op {
            Op::Get(key) => request.range = Some(self.get(&key)),
            Op::Range(range) => {
                let after = range.after.map(|after| after + "\0").filter(|after| *after > range.prefix);
                request.range = Some(RangeRequest {
                    key: self.key(after.as_ref().unwrap_or(&range.prefix)),
                    range_end: match range.before {
                        Some(before) => [self.0.as_bytes(), &before].concat(),
                        None => self.end(&range.prefix),
                    },
                    limit: range.limit.try_into().unwrap_or(0),
                    revision: range.revision,
                    keys_only: range.keys_only,
                });
            }
            Op::Put(key, value, lease) => {
                let lease = lease.map_or(0, |lease| lease.0);
                request.put = Some(PutRequest { key: self.key(&key), value, lease });
            }
            Op::Delete(key) => {
                request.delete = Some(DeleteRequest { key: self.key(&key), range_end: Vec::new() });
            }
            Op::DeletePrefix(prefix) => {
                request.delete = Some(DeleteRequest { key: self.key(&prefix), range_end: self.end(&prefix) });
            }
            Op::Txn(txn) => request.txn = Some(self.request(txn)),
        }
        request
    }

    pub(super) fn reply(&self, response: TxnResponse) -> Reply {
        let convert = |found: proto::KeyValue| KeyValue {
            key: String::from_utf8_lossy(found.key.get(self.0.len()..).unwrap_or_default()).into_owned(),
            value: found.value.into(),
            revision: found.mod_revision,
            lease: (found.lease != 0).then_some(LeaseId(found.lease)),
        };
        let (mut results, mut nested) = (Vec::new(), Vec::new());
        for proto::ResponseOp { range, txn } in response.responses {
            results.push(range.unwrap_or_default().kvs.into_iter().map(convert).collect());
            nested.extend(txn.map(|txn| self.reply(txn)));
        }
        let revision = response.header.unwrap_or_default().revision;
        Reply { succeeded: response.succeeded, revision, results, nested }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_keys_have_format_1() {
        for prefix in ["/folio/", "/folio"] {
            assert_eq!(KeySpace::new(prefix).unwrap().key("m/a"), b"/folio/:m/a");
        }
    }

    #[test]
    fn different_prefixes_do_not_overlap() {
        let prefixes = ["/", "/folio", "/folio2", "/folio/m", "/folio/m/a", "folio", "/folio/é"];
        let spaces = prefixes.map(|prefix| KeySpace::new(prefix).unwrap());
        for (index, a) in spaces.iter().enumerate() {
            for b in &spaces[..index] {
                assert!(a.end("") <= b.key("") || b.end("") <= a.key(""), "{} overlaps {}", a.0, b.0);
            }
        }
    }

    #[test]
    fn invalid_prefixes_are_refused() {
        for prefix in ["", "/folio/:m", "/a\n", &"x".repeat(MAX_PREFIX_BYTES + 1)] {
            assert!(matches!(KeySpace::new(prefix), Err(Error::Config(_))), "{prefix:?}");
        }
    }
}
