//! The options that supply a server's settings, which `folio serve` shares with `repair`, `release` and `import`.

use std::path::PathBuf;

use folio::{Error, ServerBuilder};

use crate::serve::image;

#[derive(Debug, clap::Args)]
pub(crate) struct Sources {
    /// The etcd servers of a cluster, such as `http://127.0.0.1:2379`.
    #[arg(long, value_name = "URL[,URL]")]
    pub(crate) etcd: Vec<String>,
    /// Read settings from a file, such as Pulsar's standalone.conf. Can be repeated.
    #[arg(long, value_name = "FILE")]
    config: Vec<PathBuf>,
    /// Change a setting. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl Sources {
    pub(crate) fn is_empty(&self) -> bool {
        self.etcd.is_empty() && self.config.is_empty() && self.set.is_empty()
    }

    /// Applies the files, the environment and the options, in the order of [`HELP`](crate::serve::HELP).
    ///
    /// With `is_image`, environment variables without a prefix apply too.
    pub(crate) fn apply(
        &self,
        mut builder: ServerBuilder,
        storage: Option<&str>,
        is_image: bool,
    ) -> Result<ServerBuilder, Error> {
        // Every source is read even if one fails, so that all errors are reported at once.
        let mut errors = Vec::new();
        let mut apply =
            |prefix: &str, source: &dyn Fn(ServerBuilder) -> Result<ServerBuilder, Error>| match source(
                builder.clone(),
            ) {
                Ok(changed) => builder = changed,
                Err(Error::Config(cause)) => errors.push(format!("{prefix}{cause}")),
                Err(other) => errors.push(other.to_string()),
            };
        for path in &self.config {
            apply("", &|builder| builder.config_file(path));
        }
        let (unprefixed, variables): (Vec<_>, Vec<_>) =
            std::env::vars_os().partition(|(name, _)| is_image && image::is_unprefixed(name));
        for (name, value) in &unprefixed {
            let (name, value) = (name.to_string_lossy(), value.to_str());
            apply(&format!("environment variable {name}: "), &|builder| image::apply(builder, &name, value));
        }
        apply("", &|builder| builder.environment(variables.clone()));
        for pair in &self.set {
            // An empty key is reported without showing the argument, which may be a secret.
            let (key, value) = pair.split_once('=').unwrap_or_default();
            apply("--set: ", &|builder| builder.set(key, value));
        }
        if !errors.is_empty() {
            return Err(Error::Config(errors.join("\n")));
        }
        if let Some(url) = storage {
            builder = builder.set("storageUrl", url)?;
        }
        if !self.etcd.is_empty() {
            builder = builder.set("etcdEndpoints", &self.etcd.join(","))?;
        }
        Ok(builder)
    }
}
