//! PostgreSQL's password file: lines of the form `HOST:PORT:DATABASE:USER:PASSWORD`.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The password in the first line that fits a host, port, database and user. The error says why the file is not used.
pub(super) fn find(path: &Path, wanted: [&str; 4]) -> Result<Option<Vec<u8>>, String> {
    let unused = |why: String| format!("the password file {} is not used: {why}", path.display());
    let metadata = match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        found => found.map_err(|error| unused(error.to_string()))?,
    };
    if !metadata.is_file() || metadata.permissions().mode() & 0o077 != 0 {
        return Err(unused("it must be a file that only its owner may access (0600)".to_owned()));
    }
    let content = fs::read(path).map_err(|error| unused(error.to_string()))?;
    Ok(content.split(|byte| *byte == b'\n').find_map(|line| password_in(line, wanted)))
}

fn password_in(line: &[u8], wanted: [&str; 4]) -> Option<Vec<u8>> {
    let mut rest = line.strip_suffix(b"\r").unwrap_or(line);
    for wanted in wanted {
        let is_any = rest.starts_with(b"*:");
        let (field, behind) = split_field(rest);
        rest = behind.filter(|_| is_any || field == wanted.as_bytes())?;
    }
    Some(split_field(rest).0)
}

/// The first field without its escapes, and what follows its colon.
fn split_field(line: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
    let (mut field, mut rest) = (Vec::new(), line.iter());
    while let Some(byte) = rest.next() {
        match byte {
            b':' => return (field, Some(rest.as_slice())),
            b'\\' => field.push(*rest.next().unwrap_or(byte)),
            _ => field.push(*byte),
        }
    }
    (field, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_fits_by_its_fields_and_stars() {
        for (line, expected) in [
            (r"\:\:1:5432:db:me:secret", Some("secret")),
            ("*:*:*:*:a\\:b\\\\c\r", Some(r"a:b\c")),
            ("*:5433:*:*:secret", None),
            (r"*:*:\*:me:secret", None),
            ("#*:*:*:*:secret", None),
            ("*:*:*:me", None),
        ] {
            let found = password_in(line.as_bytes(), ["::1", "5432", "db", "me"]);
            assert_eq!(found.as_deref(), expected.map(str::as_bytes), "{line}");
        }
    }
}
