//! Reports a store that belongs to another user, as when a container's user has changed.

use std::path::Path;

use crate::output::Failure;

/// Fails if this process cannot read the directory `store`, and another user owns it.
#[cfg(unix)]
pub(crate) fn check_owner(store: &Path) -> Result<(), Failure> {
    use std::io::ErrorKind;
    use std::os::unix::fs::MetadataExt;

    let is_denied = store.read_dir().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    let user = rustix::process::geteuid().as_raw();

    match store.metadata().map(|metadata| metadata.uid()) {
        Ok(owner) if is_denied && owner != user => Err(Failure::Begin(format!(
            "cannot open {}: its owner is user {owner}, but this process runs as user {user}; run as the owner, or \
             change the owner with `chown -R {user}` (in Kubernetes, set the pod's `fsGroup`)",
            store.display()
        ))),
        _ => Ok(()),
    }
}

#[cfg(not(unix))]
pub(crate) fn check_owner(_: &Path) -> Result<(), Failure> {
    Ok(())
}
