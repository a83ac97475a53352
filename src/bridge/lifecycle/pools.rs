//! What php-fpm does not tell a module: the name of a worker's pool, and the lines of the pools' files as typed.

use std::ffi::{CStr, c_char};
use std::path::Path;

use super::identity::fpm_config;

/// php-fpm refuses deeper includes.
const INCLUDES_MAX: usize = 5;

unsafe extern "C" {
    /// The first argument of the program, which php-fpm overwrites with its title.
    static program_invocation_name: *const c_char;
}

/// The pool of this worker of php-fpm; empty in any other process. It needs no `/proc`, which a chroot lacks.
pub fn pool_name() -> String {
    // SAFETY: the C library has set it to NULL or to a C string that lives as long as the process.
    let title = unsafe { program_invocation_name.as_ref().map(|title| CStr::from_ptr(title).to_string_lossy()) };
    title.unwrap_or_default().strip_prefix("php-fpm: pool ").unwrap_or_default().trim().to_owned()
}

/// A line such as `php_admin_value[ephpm_ratelimit.ban] = On`.
pub struct PoolLine {
    /// Its section.
    pub pool: String,
    /// As php.ini would have it.
    pub text: String,
}

/// The lines of php-fpm's files that set a limit. `ini_file` is the path of its php.ini.
pub fn pool_lines(ini_file: &str) -> Vec<PoolLine> {
    // Without an option, the file lies where Debian and Red Hat have it, or where PHP's own build does.
    let beside = Some(Path::new(ini_file).with_file_name("php-fpm.conf")).filter(|path| path.is_file());
    let config = fpm_config().or(beside).unwrap_or_else(|| "/usr/local/etc/php-fpm.conf".into());
    let mut lines = Vec::new();
    read(&config, config.ancestors().nth(2).unwrap_or(&config), 0, &mut String::new(), &mut lines);
    lines
}

fn read(file: &Path, prefix: &Path, depth: usize, pool: &mut String, lines: &mut Vec<PoolLine>) {
    // A pipe can be read only once. php-fpm itself reports a file that it cannot read.
    let Some(Ok(bytes)) = (file.is_file() && depth <= INCLUDES_MAX).then(|| std::fs::read(file)) else { return };
    for line in String::from_utf8_lossy(&bytes).lines().map(str::trim) {
        if let Some(pattern) = line.strip_prefix("include").and_then(|rest| rest.trim_start().strip_prefix('=')) {
            let pattern = prefix.join(pattern.split(';').next().unwrap_or_default().trim().trim_matches(['"', '\'']));
            for file in glob::glob(&pattern.to_string_lossy()).into_iter().flatten().flatten() {
                read(&file, prefix, depth + 1, pool, lines);
            }
        }
        match line.splitn(3, ['[', ']']).collect::<Vec<_>>()[..] {
            ["", name, _] => name.clone_into(pool),
            [kind, entry, rest] if kind.starts_with("php_") && entry.starts_with("ephpm_ratelimit.") => {
                lines.push(PoolLine { pool: pool.clone(), text: [entry, rest].concat() });
            }
            _ => {}
        }
    }
}
