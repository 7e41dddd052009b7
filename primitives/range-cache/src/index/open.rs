//! Finding or creating the page for an insert.

use super::{AlignedBox, Index, Link, Linked, Owned};
use crate::range::PageKey;

/// The result of [`Index::open`].
pub(crate) enum Opened<T> {
    /// This call linked the page.
    Created(Owned<T>),
    /// The page was already linked.
    Found(Owned<T>),
}

impl<T> Index<T> {
    /// Returns the page for `key` with a reservation.
    ///
    /// `neighbour` is as in [`find_near`](Self::find_near). `create` allocates a page that has that reservation.
    /// `unlink` must unlink the sealed page that it gets.
    pub(crate) fn open(
        &self,
        neighbour: Option<&Linked<T>>,
        key: PageKey,
        create: impl Fn() -> AlignedBox<Linked<T>>,
        unlink: impl Fn(&Linked<T>),
    ) -> Opened<T> {
        let mut unused = None;
        loop {
            let found = if let Some(found) = self.find_near(neighbour, key) {
                found
            } else {
                match self.link(neighbour, unused.take().unwrap_or_else(&create)) {
                    Link::Linked(made) => return Opened::Created(made),
                    Link::Found(found, fresh) => {
                        unused = Some(fresh);
                        found
                    }
                }
            };
            if found.page.reserve(1).is_ok() {
                return Opened::Found(found.own());
            }

            // Unlink the page instead of waiting for the thread that sealed it.
            unlink(&found);
        }
    }
}
