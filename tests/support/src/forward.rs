//! Forwarding for the mocks that wrap a log store.

/// Implements the listed methods of `LogStorage` by calling them on a field of `self`.
///
/// A mock writes the methods that it changes, and lists the others in its `impl` block, as in
/// `forward_log_storage!(self.log => capabilities, create, list)`.
///
/// This is a macro so that the tests of the primitives, which use this crate, need not build the ledger. It
/// needs `folio_ledger` and `bytes` in scope.
#[macro_export]
macro_rules! forward_log_storage {
    (self $(.$field:tt)+ => $($method:ident),+ $(,)?) => {
        $crate::forward_log_storage!(@each [$($field)+] $($method)+);
    };
    (@each $path:tt $($method:ident)+) => {
        $($crate::forward_log_storage!(@$method $path);)+
    };
    (@request [$($field:tt)+] $method:ident($($argument:ident: $type:ty),*) -> $output:ty) => {
        fn $method(&self, $($argument: $type,)* done: folio_ledger::storage::Done<$output>) {
            self$(.$field)+.$method($($argument,)* done);
        }
    };
    (@capabilities [$($field:tt)+]) => {
        fn capabilities(&self) -> folio_ledger::storage::Capabilities {
            self$(.$field)+.capabilities()
        }
    };
    (@create $path:tt) => {
        $crate::forward_log_storage!(@request $path create(group: &str, ledger: i64, epoch: u64) -> ());
    };
    (@append $path:tt) => {
        $crate::forward_log_storage!(@request $path
            append(append: folio_ledger::storage::Append) -> folio_ledger::storage::Appended
        );
    };
    (@read $path:tt) => {
        $crate::forward_log_storage!(@request $path
            read(ledger: i64, first: i64, limits: folio_ledger::storage::ReadLimits) -> Vec<bytes::Bytes>
        );
    };
    (@last_confirmed $path:tt) => {
        $crate::forward_log_storage!(@request $path last_confirmed(ledger: i64) -> i64);
    };
    (@close $path:tt) => {
        $crate::forward_log_storage!(@request $path close(ledger: i64, epoch: u64) -> i64);
    };
    (@recover $path:tt) => {
        $crate::forward_log_storage!(@request $path recover(ledger: i64, epoch: u64) -> i64);
    };
    (@delete $path:tt) => {
        $crate::forward_log_storage!(@request $path delete(ledger: i64, epoch: u64) -> ());
    };
    (@list $path:tt) => {
        $crate::forward_log_storage!(@request $path
            list(group: &str) -> Vec<folio_ledger::storage::LedgerInfo>
        );
    };
    (@summary $path:tt) => {
        $crate::forward_log_storage!(@request $path summary() -> Option<folio_ledger::storage::LogSummary>);
    };
    (@pair $path:tt) => {
        $crate::forward_log_storage!(@request $path pair(store_id: u64) -> u64);
    };
}
