//! The log's value, which identifies the format and holds all state other than the entries.

use std::io;

use folio_log::Log;
use openraft::RaftTypeConfig;
use openraft::type_config::alias::{LogIdOf, VoteOf};

use crate::encoding::{decode, encode};
use crate::error::with_context;

const MAGIC: &[u8] = b"FRFT";
/// The version of the value and of the newest entries. Each version only adds to the previous one.
const FORMAT_VERSION: u8 = 2;

#[derive(Clone, Debug)]
pub(crate) struct Metadata<C: RaftTypeConfig> {
    pub(crate) vote: Option<VoteOf<C>>,
    pub(crate) committed: Option<LogIdOf<C>>,
    pub(crate) last_purged: Option<LogIdOf<C>>,
}

impl<C: RaftTypeConfig> Metadata<C> {
    /// Returns the metadata that was last synced.
    pub(crate) fn read(log: &Log) -> io::Result<Self> {
        // Every write stores the value, so a log with entries but no value is another program's. The indexes are read
        // first, because the first write can complete between the two reads.
        let is_new = log.indexes() == (0..0);
        let value = log.value();
        if is_new && value.is_empty() {
            return Ok(Self { vote: None, committed: None, last_purged: None });
        }

        Self::decode(&value).map_err(|error| with_context(&error, "read the value of", log))
    }

    pub(crate) fn encode(&self) -> io::Result<Vec<u8>> {
        let fields = encode(&(self.vote.clone(), self.committed.clone(), self.last_purged.clone()))?;
        Ok([MAGIC, &[FORMAT_VERSION], &fields].concat())
    }

    fn decode(value: &[u8]) -> io::Result<Self> {
        let reason = match value.strip_prefix(MAGIC) {
            Some([1..=FORMAT_VERSION, fields @ ..]) => {
                let (vote, committed, last_purged) = decode(fields)?;
                return Ok(Self { vote, committed, last_purged });
            }
            Some([version, ..]) => format!(
                "it has format version {version}, but this release of folio-openraft reads only versions up to \
                 {FORMAT_VERSION}; use a newer release"
            ),
            _ => "the log was not written by folio-openraft; use a new log".to_owned(),
        };
        Err(io::Error::new(io::ErrorKind::InvalidData, reason))
    }
}
