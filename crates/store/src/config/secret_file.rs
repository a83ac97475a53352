//! Reads the secrets from `ephpm_kv.secret_file`, without its comments.

use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use zeroize::Zeroizing;

use super::secret::BOM;

/// Longest file in bytes.
const FILE_LEN_MAX: usize = 16 << 10;

/// Returns the secrets of the file, separated by commas. Errors, for the operator: the file is unreadable, grants
/// access beyond its owner and group, has over 16 KiB, is not UTF-8, or has only comments and blank lines.
pub(super) fn read(path: &Path) -> Result<Zeroizing<String>, Box<dyn std::error::Error>> {
    let file = std::fs::File::open(path)?;
    let about = file.metadata()?;
    if !about.is_file() {
        return Err("not a file".into());
    }
    if about.mode() & 0o007 != 0 {
        return Err("every user of this host may use it; chmod o-rwx".into());
    }
    // A buffer that grows would leave copies in freed memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(FILE_LEN_MAX + 1));
    file.take(FILE_LEN_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > FILE_LEN_MAX {
        return Err(format!("has more than {FILE_LEN_MAX} bytes; it must hold only secrets and comments").into());
    }
    let secrets = secrets_in(str::from_utf8(&bytes).map_err(|_| "is not text in UTF-8")?);
    if secrets.is_empty() {
        return Err("holds no secrets, only comments or blank lines".into());
    }
    Ok(Zeroizing::new(secrets.join(",")))
}

fn secrets_in(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().filter(|line| !trimmed(line).is_empty()).collect();
    if lines.iter().all(|line| is_comment(line)) {
        // A generated password can begin with `#` or `;`.
        let is_word = |part: &str| !trimmed(part).contains(char::is_whitespace) && part.contains(char::is_alphanumeric);
        lines.retain(|line| line.split(',').all(is_word));
    } else {
        lines.retain(|line| !is_comment(line));
    }
    lines.into_iter().map(without_later_secrets).collect()
}

fn trimmed(line: &str) -> &str {
    line.trim_start_matches(BOM).trim()
}

/// `//` needs a blank after it, because base64 can begin with it.
fn is_comment(line: &str) -> bool {
    trimmed(line).starts_with(['#', ';']) || trimmed(line).split_whitespace().next() == Some("//")
}

/// Ends a line at the first comma of a comment that follows a secret: the words after that comma would be a secret of
/// their own. The words before it remain a part of the secret, because hosts of release 0.2.0 derive their key so.
fn without_later_secrets(line: &str) -> &str {
    let begins_comment = |at: &usize| is_comment(&line[*at..]);
    let Some(at) = line.match_indices([' ', '\t']).map(|(at, _)| at).find(begins_comment) else { return line };
    let (secrets, comment) = line.split_at(at);
    match secrets.trim_end().strip_suffix(',') {
        Some(secrets) if comment.trim().contains(char::is_whitespace) => secrets,
        _ => &line[..at + comment.find(',').unwrap_or(comment.len())],
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn comments_are_no_secrets() {
        for (text, secrets) in [
            ("new\n\nold\n", "new,old"),
            ("# Ansible managed\nhush\n", "hush"),
            ("\u{feff}#\r\n# Managed by Puppet, do not edit\r\n#\r\n#####\r\n\r\nhush\r\n", "hush"),
            ("  ; by Chef\n// by Salt\n//\nnew\n\t# until May\nold", "new,old"),
            ("#old\nnew\n;older\n", "new"),
            ("new, # the only one, for now\n", "new"),
            ("hush # managed, do not edit\n", "hush # managed"),
            ("# Ansible managed\n", ""),
            ("####\n# Ansible managed, generated\n;\n", ""),
            // These only look like comments.
            ("#k3$9xQ\n", "#k3$9xQ"),
            ("# Ansible managed\n;k3$9xQ\n", ";k3$9xQ"),
            ("#k3$9xQ, new", "#k3$9xQ, new"),
            ("old, #k3$9xQ", "old, #k3$9xQ"),
            ("\"#k3$9xQ\"\n//8Zm+a=\na#b;c", "\"#k3$9xQ\",//8Zm+a=,a#b;c"),
        ] {
            assert_eq!(secrets_in(text).join(","), secrets, "{text:?}");
        }
    }

    #[test]
    fn an_unusable_file_is_refused_with_the_reason() {
        let read_as = |mode, bytes: &[u8]| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), bytes).unwrap();
            std::fs::set_permissions(file.path(), std::fs::Permissions::from_mode(mode)).unwrap();
            read(file.path()).map(|secrets| secrets.len())
        };
        assert_eq!(read_as(0o640, &[b'a'; FILE_LEN_MAX]).unwrap(), FILE_LEN_MAX);
        for (result, words) in [
            (read_as(0o640, &[b'a'; FILE_LEN_MAX + 1]), "more than 16384 bytes"),
            (read_as(0o644, b"hush"), "chmod o-rwx"),
            (read_as(0o600, b"caf\xe9"), "UTF-8"),
            (read_as(0o600, b"# Ansible managed\n\n"), "only comments"),
            (read(Path::new("/nowhere/hush")).map(|_| 0), "No such file"),
            (read(Path::new("/tmp")).map(|_| 0), "not a file"),
        ] {
            assert!(result.as_ref().is_err_and(|why| why.to_string().contains(words)), "{words}: {result:?}");
        }
    }
}
