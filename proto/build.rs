//! Compiles every `.proto` of this crate with protox, so that no `protoc` is needed on the machine.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let folder = "proto";
    println!("cargo:rerun-if-changed={folder}");
    let mut files: Vec<_> = std::fs::read_dir(folder)?.map(|entry| Ok::<_, std::io::Error>(entry?.path())).collect::<Result<_, _>>()?;
    files.retain(|path| path.extension().is_some_and(|extension| extension == "proto"));
    files.sort();
    let descriptors = protox::compile(&files, [folder])?;
    // `bytes` for every bytes field: a decoded payload shares the buffer that it was received in.
    let builder = tonic_prost_build::configure().bytes(".");
    builder.type_attribute(".tern.scrape.v1.ListVersion", "#[derive(PartialOrd, Ord)]").compile_fds(descriptors)?;
    Ok(())
}
