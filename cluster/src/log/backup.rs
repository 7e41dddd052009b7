//! Copies what etcd stores to the bucket, so that the bucket alone is enough to rebuild the cluster.
//!
//! A *copy* has the keys of one revision. It consists of the objects `backups/NUMBER-WRITER.PART`, each of which
//! is a [`Part`] with a checksum.
//!
//! Each copy is counted in etcd before it is made, so an etcd that has not counted one is older. Revisions cannot show
//! that, because restoring a snapshot can raise them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use prost::Message;
use tokio::time::{Instant, sleep};

use super::Log;
use super::collect::{Failure, alive_writers};
use super::names::{CHANGES, HEADS, LEDGERS, RETIRED, SEALED, WriterId, decode_head, encode_head, parse_hex};
use super::outage::Outage;
use super::reader::{Fault, Reader};
use super::registration::REGISTERED;
use super::uncommitted::if_intact;
use crate::kv::{Compare, Kv, KvError, Op, Pages, Txn};
use crate::metadata;
use crate::objects::{Objects, WHOLE, checked, with_checksum};

const FOLDER: &str = "backups";
/// The key of the number after that of the newest copy, encoded like a head.
const COUNT: &str = "copies";
/// The writers go first, so that the first part has them.
///
/// The other keys are leased, matter only to running writers, or repeat the rows.
const PREFIXES: [&str; 7] = [HEADS, SEALED, RETIRED, REGISTERED, LEDGERS, CHANGES, metadata::PREFIX];
const PART_BYTES: usize = 4 << 20;
const KEPT_COPIES: usize = 3;
/// How often the other processes check whether it is their turn, and a failed copy is repeated.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a copy is at least this many times as long as reading it took, up to [`MAX_PAUSE`].
const REST_FACTOR: u32 = 50;
const MAX_PAUSE: Duration = Duration::from_secs(600);

#[derive(Message)]
pub(super) struct Part {
    #[prost(btree_map = "string, bytes", tag = "1")]
    pub(super) keys: BTreeMap<String, Bytes>,
    #[prost(bool, tag = "2")]
    is_last: bool,
    #[prost(uint64, tag = "3")]
    pub(super) unix_seconds: u64,
    #[prost(int64, tag = "4")]
    revision: i64,
    /// Whether etcd had counted the copy at its revision. An earlier release does not count them.
    #[prost(bool, tag = "5")]
    is_counted: bool,
}

/// Makes a copy at each interval in which etcd has changed, while this writer has the lowest ID.
pub(super) async fn run(log: &Log) {
    let (interval, outage) = (log.options.backup_interval, Outage::new("copying etcd to the bucket"));
    let (mut copied_revision, mut pause) = (0, CHECK_INTERVAL.min(interval));
    loop {
        sleep(pause).await;
        let copied = copy(log, &mut copied_revision).await;
        pause = match copied {
            Ok(Some(reading)) => interval.max((reading * REST_FACTOR).min(MAX_PAUSE)),
            Ok(None) => CHECK_INTERVAL.min(interval),
            Err(_) => RETRY_INTERVAL.min(interval),
        };
        match copied {
            Ok(_) => outage.succeeded(),
            Err(error) => outage.failed(&error),
        }
    }
}

/// Returns the time that was spent reading etcd, or `None` if this is not the writer that copies it.
pub(super) async fn copy(log: &Log, copied_revision: &mut i64) -> Result<Option<Duration>, Failure> {
    let first = alive_writers(log).await?.into_iter().find(|(_, is_current)| *is_current).map(|(id, _)| id);
    let Some(own) = log.current_writer().filter(|own| Some(own.id) == first) else { return Ok(None) };
    let keys = [own.id.head_key(), crate::identity::NAME.to_owned(), COUNT.to_owned()];
    let mut reply = log.kv.txn(Txn::always(keys.map(Op::Get).into())).await?;
    // An etcd that has been emptied must not displace the copies that are needed to rebuild it.
    if reply.take_one(0).and(reply.take_one(1)).is_none() || reply.revision == *copied_revision {
        return Ok(Some(Duration::ZERO));
    }
    let copies = list(&*log.objects).await?;
    let count = reply.take_one(2);
    let listed = copies.keys().last().map_or(0, |(number, _)| number + 1);
    let number = listed.max(count.as_ref().and_then(|count| decode_head(&count.value)).unwrap_or(0));
    let mut upload = Upload::new(number, own.id);

    // A write that arrives late must not lower the count, or a current etcd would look outdated.
    let is_unchanged = Compare::Revision(COUNT.to_owned(), count.map_or(0, |count| count.revision));
    let raise = Txn { when: vec![is_unchanged], then: vec![put_count(number + 1)], otherwise: Vec::new() };
    let revision = match log.kv.txn(raise).await {
        Ok(counted) if !counted.succeeded => return Ok(None),
        Ok(counted) => {
            upload.part.is_counted = true;
            counted.revision
        }
        // An etcd that is out of space can still be read.
        Err(KvError::Full) => reply.revision,
        Err(error) => return Err(error.into()),
    };
    upload.part.revision = revision;

    let mut reading = Duration::ZERO;
    for prefix in PREFIXES {
        let (mut pages, mut started) = (Pages::new(prefix, false, revision), Instant::now());
        while let Some(page) = pages.next(&*log.kv).await? {
            reading += started.elapsed();
            for found in page.into_iter().filter(|found| !metadata::is_transient(&found.key)) {
                upload.bytes += found.key.len() + found.value.len();
                upload.part.keys.insert(found.key, found.value);
                if upload.bytes >= PART_BYTES {
                    upload.flush(log).await?;
                }
            }
            started = Instant::now();
        }
    }
    upload.part.is_last = true;
    upload.flush(log).await?;
    *copied_revision = revision;
    let obsolete: Vec<_> = copies.into_values().rev().skip(KEPT_COPIES - 1).flatten().collect();
    if !obsolete.is_empty() {
        log.objects.delete(obsolete).await?;
    }
    Ok(Some(reading))
}

/// The number of a copy, and the writer that has made it.
type CopyId = (u64, WriterId);

fn part_name((number, writer): CopyId, part: u64) -> String {
    format!("{FOLDER}/{number:016x}-{writer}.{part}")
}

/// Returns the objects of each copy.
async fn list(objects: &dyn Objects) -> Result<BTreeMap<CopyId, BTreeSet<String>>, Failure> {
    let parse = |name: &str| {
        let (number, writer) = name.split_once('.')?.0.split_once('-')?;
        parse_hex(number).zip(WriterId::parse(writer))
    };
    let mut copies = BTreeMap::<_, BTreeSet<_>>::new();
    for name in objects.list(FOLDER).await? {
        if let Some(id) = parse(&name) {
            copies.entry(id).or_default().insert(format!("{FOLDER}/{name}"));
        }
    }
    Ok(copies)
}

struct Upload {
    id: CopyId,
    parts: u64,
    part: Part,
    bytes: usize,
}

impl Upload {
    fn new(number: u64, writer: WriterId) -> Self {
        let unix_seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        Self { id: (number, writer), parts: 0, part: Part { unix_seconds, ..Part::default() }, bytes: 0 }
    }

    async fn flush(&mut self, log: &Log) -> Result<(), Failure> {
        log.objects.put(&part_name(self.id, self.parts), with_checksum(&self.part.encode_to_vec())).await?;
        self.part.keys.clear();
        (self.parts, self.bytes) = (self.parts + 1, 0);
        Ok(())
    }
}

/// Returns all keys of the newest copy that is complete and intact, if there is one.
pub(super) async fn load_newest(log: &Log) -> Result<Option<Part>, Failure> {
    'copies: for id in list(&*log.objects).await?.into_keys().rev() {
        let mut whole = Part::default();
        for number in 0.. {
            let stored = match log.reader.download(&part_name(id, number), WHOLE).await {
                Err(Fault::Missing(_)) => continue 'copies,
                stored => stored?,
            };
            if checked(&stored).is_none_or(|part| whole.merge(part).is_err()) {
                continue 'copies;
            }
            if whole.is_last {
                return Ok(Some(whole));
            }
        }
    }
    Ok(None)
}

/// What the newest copy knows of the writers, which can be more than a restored etcd does.
#[derive(Default)]
pub(super) struct CopiedWriters {
    /// The head of each running or sealed writer.
    pub(super) heads: BTreeMap<WriterId, u64>,
    pub(super) highest_registration: u64,
}

impl CopiedWriters {
    pub(super) async fn load(log: &Log) -> Result<Self, Failure> {
        let head = |(key, value): (&String, &Bytes)| {
            let writer = key.strip_prefix(HEADS).or_else(|| key.strip_prefix(SEALED))?;
            WriterId::parse(writer).zip(decode_head(value))
        };

        for id in list(&*log.objects).await?.into_keys().rev() {
            let Some(Part { keys, .. }) = first_part(&log.reader, id).await? else { continue };
            return Ok(Self {
                heads: keys.iter().filter_map(head).collect(),
                highest_registration: keys.get(REGISTERED).and_then(|value| decode_head(value)).unwrap_or(0),
            });
        }
        Ok(Self::default())
    }
}

/// Returns the first part of a copy, unless it is missing or damaged.
async fn first_part(reader: &Reader, id: CopyId) -> Result<Option<Part>, Fault> {
    let stored = if_intact(reader.download(&part_name(id, 0), WHOLE).await)?;
    Ok(stored.and_then(|stored| Part::decode(checked(&stored)?).ok()))
}

fn put_count(count: u64) -> Op {
    Op::Put(COUNT.to_owned(), encode_head(count), None)
}

/// Makes etcd count all copies in the bucket, so that none of them is newer.
pub(super) async fn count_all(log: &Log) -> Result<(), Failure> {
    let Some((newest, _)) = list(&*log.objects).await?.into_keys().last() else { return Ok(()) };
    Ok(log.kv.apply([put_count(newest + 1)]).await?)
}

/// Returns the number of copies that etcd has counted, and its revision.
async fn read_count(kv: &dyn Kv) -> Result<(u64, i64), KvError> {
    let mut reply = kv.txn(Txn::always(vec![Op::Get(COUNT.to_owned())])).await?;
    let count = reply.take_one(0).and_then(|found| decode_head(&found.value));
    Ok((count.unwrap_or(0), reply.revision))
}

/// Returns `true` if the bucket has a copy from after etcd's state. Brokers may be making copies meanwhile.
pub(super) async fn has_newer(kv: &dyn Kv, objects: &dyn Objects, reader: &Reader) -> Result<bool, Failure> {
    let copies = list(objects).await?;
    let (count, _) = read_count(kv).await?;

    for id in copies.into_keys().rev().take_while(|(number, _)| *number >= count) {
        let Some(part) = first_part(reader, id).await? else { continue };

        // After the download, because another attempt at the same copy may have replaced the part.
        let (count, revision) = read_count(kv).await?;
        return Ok(if part.is_counted { id.0 >= count } else { part.revision > revision });
    }
    Ok(false)
}
