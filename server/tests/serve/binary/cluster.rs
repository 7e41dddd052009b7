//! The flags that select a cluster. None of these commands gets as far as connecting.

use folio_test_support::TempDir;

use super::{folio, refusal};

#[test]
fn incomplete_and_conflicting_stores_are_refused_and_create_nothing() {
    let folder = TempDir::new("serve-cluster-flags");
    std::fs::write(folder.path().join("folio.conf"), "storageUrl=s3://bucket").unwrap();
    for (arguments, cause) in [
        ("serve --storage s3://bucket", "also needs `etcdEndpoints` (--etcd)"),
        ("serve --config folio.conf", "also needs `etcdEndpoints` (--etcd)"),
        ("serve --etcd http://127.0.0.1:1", "also needs `storageUrl` (--storage)"),
        ("serve --storage= --etcd=", "a cluster needs `storageUrl`"),
        ("serve --storage s3://bucket --etcd http://127.0.0.1:1 --data data", "cannot be used with"),
        ("serve --config folio.conf --data data", "cannot be combined with a data directory"),
        ("serve --set s3Region=eu-west-1", "`s3Region` applies only to a cluster"),
        ("serve --storage s3://key:hunter2@bucket", "credentials have their own settings"),
        ("serve --data s3://bucket", "use --storage and --etcd"),
        ("inspect s3://bucket", "only on a local data directory"),
        ("release s3://bucket --all", "also needs `etcdEndpoints`"),
        ("repair s3://bucket --into new", "repaired in place"),
        ("repair . --into new --etcd http://127.0.0.1:1", "apply only to a cluster"),
        ("import .", "a cluster needs `storageUrl`"),
        ("import s3://bucket --etcd http://127.0.0.1:1", "name the cluster with --storage"),
        ("repair .", "pass --into"),
        ("repair . --into s3://bucket", "only on a local data directory"),
    ] {
        let error = refusal(&mut folio(folder.path(), arguments));
        assert!(error.contains(cause) && !error.contains("hunter2"), "{arguments}: {error}");
    }
    let error = refusal(folio(folder.path(), "serve").env("FOLIO_SET_ETCD_ENDPOINTS", "http://127.0.0.1:1"));
    assert!(error.contains("also needs `storageUrl`"), "{error}");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
}
