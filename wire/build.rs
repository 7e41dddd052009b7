//! Generates the command types of the `protocol` feature from `proto/commands.proto`.

#[cfg(feature = "protocol")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto/commands.proto");
    let descriptors = protox::compile(["commands.proto"], ["proto"])?;
    let mut config = prost_build::Config::new();
    config.type_attribute(".", "#[non_exhaustive]").skip_debug([".folio.Connect", ".folio.AuthData"]);
    // prost omits these traits for messages that contain a list of messages.
    for message in [".folio.Producer", ".folio.Schema", ".folio.SchemaResponse"] {
        config.message_attribute(message, "#[derive(Eq, Hash)]");
    }
    config.compile_fds(descriptors)?;
    Ok(())
}

#[cfg(not(feature = "protocol"))]
fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
