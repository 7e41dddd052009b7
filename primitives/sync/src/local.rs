//! Thread-local storage for the active backend (std, loom or shuttle).

/// Declares one thread-local value: `thread_local! { static NAME: Type = expression; }`.
///
/// On std the expression must be constant, which avoids lazy initialization. Loom and shuttle run all
/// simulated threads on one OS thread, so per-thread state must use this macro instead of
/// `std::thread_local!`.
#[macro_export]
macro_rules! thread_local {
    ($(#[$attr:meta])* $vis:vis static $name:ident: $type:ty = $init:expr;) => {
        $crate::__thread_local! { $(#[$attr])* $vis static $name: $type = $init; }
    };
}

#[doc(hidden)]
#[cfg(not(any(loom, shuttle)))]
#[macro_export]
macro_rules! __thread_local {
    ($(#[$attr:meta])* $vis:vis static $name:ident: $type:ty = $init:expr;) => {
        ::std::thread_local! { $(#[$attr])* $vis static $name: $type = const { $init }; }
    };
}

#[doc(hidden)]
#[cfg(loom)]
#[macro_export]
macro_rules! __thread_local {
    ($(#[$attr:meta])* $vis:vis static $name:ident: $type:ty = $init:expr;) => {
        $crate::__private::loom::thread_local! { $(#[$attr])* $vis static $name: $type = $init; }
    };
}

#[doc(hidden)]
#[cfg(shuttle)]
#[macro_export]
macro_rules! __thread_local {
    ($(#[$attr:meta])* $vis:vis static $name:ident: $type:ty = $init:expr;) => {
        $crate::__private::shuttle::thread_local! { $(#[$attr])* $vis static $name: $type = $init; }
    };
}
