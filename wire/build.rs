//! Generates the command types of the `protocol` feature from `proto/commands.proto`.

#[cfg(feature = "protocol")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto/commands.proto");
    let descriptors = protox::compile(["commands.proto"], ["proto"])?;
    prost_build::Config::new().type_attribute(".", "#[non_exhaustive]").compile_fds(descriptors)?;
    Ok(())
}

#[cfg(not(feature = "protocol"))]
fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
