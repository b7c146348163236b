//! Takes the files that `/docs` needs out of the archive of Swagger UI, so that the binary has nothing else of it.
//!
//! Each becomes a gzip file in `OUT_DIR`. Zip and gzip both hold a deflate stream, so nothing is compressed again.

use std::error::Error;
use std::path::PathBuf;

use rawzip::ZipArchive;
use utoipa_swagger_ui_vendored::SWAGGER_UI_VENDORED;

/// Paths below the top folder of the archive. All of them are deflated there.
const FILES: [&str; 3] = ["dist/swagger-ui-bundle.js", "dist/swagger-ui.css", "LICENSE"];
/// RFC 1952: deflate, without a name or a time.
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    let out = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("no OUT_DIR")?);
    let archive = ZipArchive::from_slice(SWAGGER_UI_VENDORED)?;
    for entry in archive.entries() {
        let entry = entry?;
        let path = entry.file_path().try_normalize()?;
        let path: &str = path.as_ref();
        let Some((_, file)) = path.split_once('/').filter(|(_, file)| FILES.contains(file)) else { continue };
        let deflated = archive.get_entry(entry.wayfinder())?.data();
        let length = u32::try_from(entry.uncompressed_size_hint())?;
        let gzip = [&GZIP_HEADER, deflated, &entry.crc32().to_le_bytes(), &length.to_le_bytes()].concat();
        std::fs::write(out.join(format!("{}.gz", file.trim_start_matches("dist/"))), gzip)?;
    }
    Ok(())
}
