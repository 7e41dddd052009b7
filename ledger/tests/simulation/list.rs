//! What the metadata store has of a managed ledger, as the format of its record says: read here by other code than what writes it.

use bytes::Bytes;
use folio_ledger::{Position, Properties};

/// A ledger in the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    pub(crate) ledger: i64,
    pub(crate) entries: i64,
    pub(crate) closed: bool,
}

/// The record of a managed ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct List {
    pub(crate) epoch: u64,
    /// The number that its cursors are kept under.
    pub(crate) id: u64,
    pub(crate) is_deleted: bool,
    pub(crate) end: Option<Position>,
    pub(crate) properties: Properties,
    pub(crate) ledgers: Vec<Listed>,
    pub(crate) garbage: Vec<i64>,
}

impl List {
    pub(crate) fn read(value: &[u8], get: impl Fn(&str) -> Bytes) -> Self {
        let mut from = Reader(value);
        assert_eq!(from.byte(), 2, "the version of the format");
        let mut list = Self { epoch: from.number(), ..Self::default() };
        let _change;
        (list.id, _change) = (from.number(), from.number());
        list.is_deleted = from.byte() == 1;
        if from.byte() == 1 {
            let (ledger, entry) = (from.signed(), from.signed());
            list.end = Some(Position { ledger: ledger - 1, entry: entry - 1 });
        }
        list.properties = from.properties();
        let tail = from.ledgers();
        let [_first_stored, first, end, trimmed] = [0; 4].map(|_| from.number());
        let paged = (first..end)
            .flat_map(|page| Reader(&get(&format!("ledger-pages/{:016x}/{page:08x}", list.id))).ledgers());
        list.ledgers = paged.skip(usize::try_from(trimmed).unwrap()).chain(tail).collect();
        let mut ledger = 0;
        for _ in 0..from.number() {
            ledger += from.signed();
            list.garbage.push(ledger);
        }
        assert_eq!((from.number(), from.byte()), (0, 0), "no ledger is unlisted or rescued");
        assert!(from.0.is_empty(), "the record has bytes behind its end");
        list
    }

    /// The ledger of this number.
    pub(crate) fn find(&self, ledger: i64) -> Option<Listed> {
        self.ledgers.iter().copied().find(|listed| listed.ledger == ledger)
    }
}

/// Reads numbers and texts.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn byte(&mut self) -> u8 {
        let (&byte, rest) = self.0.split_first().expect("a whole record");
        self.0 = rest;
        byte
    }

    pub(crate) fn number(&mut self) -> u64 {
        let mut number = 0;
        for at in 0.. {
            let byte = self.byte();
            number |= u64::from(byte & 0x7f) << (7 * at);
            if byte < 0x80 {
                break;
            }
        }
        number
    }

    pub(crate) fn signed(&mut self) -> i64 {
        i64::try_from(self.number()).expect("it is not negative")
    }

    pub(crate) fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(length);
        self.0 = rest;
        taken
    }

    fn ledgers(&mut self) -> Vec<Listed> {
        let mut ledgers = Vec::new();
        let mut ledger = 0;
        for _ in 0..self.number() {
            ledger += self.signed();
            let entries = self.signed();
            let _bytes = self.number();
            let closed = self.number() != 0;
            ledgers.push(Listed { ledger, entries, closed });
        }
        ledgers
    }

    fn text(&mut self) -> String {
        let length = usize::try_from(self.number()).expect("a length");
        String::from_utf8(self.take(length).to_vec()).expect("a text")
    }

    fn properties(&mut self) -> Properties {
        let count = self.number();
        (0..count).map(|_| (self.text(), self.text())).collect()
    }

    /// The number that properties have as their one value; 0 without one.
    pub(crate) fn value(&mut self) -> u64 {
        self.properties().get("value").map_or(0, |value| value.parse().expect("a number"))
    }
}
