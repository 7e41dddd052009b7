//! Records that the existing ledgers may have lost entries.
//!
//! A managed ledger keeps its ID and its positions when it loses entries here, so nothing else would show that a range
//! of positions is incomplete. A replicated subscription would then report the lost messages as consumed. One mark
//! covers all managed ledgers, because the topic of a lost object can be unknown.

use crate::error::Error;
use crate::kv::{Kv, Op};
use crate::metadata::PREFIX;

/// The key in the metadata store of the first ledger ID that is newer than every loss, as a little-endian `i64`.
#[doc(hidden)]
pub const INTACT_FROM_KEY: &str = "intact-from";

/// The key in the metadata store of the first ledger ID that no factory has reserved, in the same encoding.
const NEXT_LEDGER_KEY: &str = "next-ledger";

/// Stores the mark, unless no ledger has existed.
pub(crate) async fn mark(kv: &dyn Kv) -> Result<(), Error> {
    let next = kv.get(&format!("{PREFIX}{NEXT_LEDGER_KEY}")).await?;
    let put = next.map(|next| Op::Put(format!("{PREFIX}{INTACT_FROM_KEY}"), next.value, None));
    Ok(kv.apply(put).await?)
}
