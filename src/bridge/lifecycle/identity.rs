//! Names that tell the servers of one machine apart, and stay the same over restarts and updates.

use std::ffi::{CStr, OsStr};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use kv_store::config::Config;
use xxhash_rust::xxh3::xxh3_64;

use crate::bridge::Sapi;

/// A server may overwrite its arguments with a title. So they are read once, at the start of the module.
/// There is at least one, which may be empty.
static ARGUMENTS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let all = std::fs::read("/proc/self/cmdline").unwrap_or_default();
    String::from_utf8_lossy(&all).split('\0').map(str::to_owned).collect()
});

/// The name of this server's state directory. It follows from the program, its user and its configuration files.
pub(crate) fn server_name(config: &Config, sapi: &Sapi) -> String {
    let options: &[&str] = match sapi.name.as_str() {
        "fpm-fcgi" => &["-y", "--fpm-config", "-p", "--prefix"],
        "apache2handler" => &["-f", "-d"],
        "frankenphp" => &["-c", "--config", "-r", "--root"],
        "cli" => &[],
        _ => &["-b"],
    };
    let program = match config.bind {
        // Any number of programs share the command line's php.ini.
        Some(bind) if sapi.is_listening => format!("php-{}", bind.port()),
        _ if sapi.is_cli() => "php".to_owned(),
        _ => ARGUMENTS[0].rsplit('/').next().unwrap_or_default().to_owned(),
    };
    let files = option_values(&ARGUMENTS, options).filter_map(|path| std::path::absolute(path).ok());
    let files: String = files.map(|path| format!("{}\n", path.display())).collect();
    // PHP resolves links in the path of php.ini, so that path may change with each deployment.
    let files = if files.is_empty() { &sapi.ini_file } else { &files };
    format!("{program}-{:016x}", xxh3_64(format!("{}\n{files}", rustix::process::geteuid().as_raw()).as_bytes()))
}

/// The values of these options, written as `-y value`, `-yvalue` or `--name=value`.
fn option_values<'a>(arguments: &'a [String], options: &'a [&str]) -> impl Iterator<Item = &'a str> {
    arguments.iter().enumerate().filter_map(|(at, argument)| {
        match options.iter().find_map(|option| argument.strip_prefix(option))? {
            "" => arguments.get(at + 1).map(String::as_str),
            value => Some(value.trim_start_matches('=')),
        }
    })
}

/// The configuration file that php-fpm's command line names.
pub(super) fn fpm_config() -> Option<PathBuf> {
    option_values(&ARGUMENTS, &["-y", "--fpm-config"]).last().map(PathBuf::from)
}

/// Whether the command line loads the module, as in `php -d extension=ephpm_kv`.
pub(crate) fn is_module_on_command_line() -> bool {
    option_values(&ARGUMENTS, &["-d", "--define"])
        .any(|entry| entry.starts_with("extension") && entry.contains("ephpm_kv"))
}

/// What a standalone server and its scripts have in common, also while it is stopped. `is_managed`: see [`Sapi`].
pub(crate) fn host_name(config: &Config, sapi: &Sapi, is_managed: bool) -> u64 {
    // Debian has a folder for the php.ini of each SAPI.
    let is_of_sapi = |folder: &&Path| ["cli", "fpm", "apache2", "cgi"].iter().any(|name| folder.ends_with(name));
    let ini = Path::new(&sapi.ini_file);
    let place = ini.parent().filter(is_of_sapi).and_then(Path::parent).unwrap_or(ini);
    let module = module_file().filter(|_| sapi.ini_file.is_empty());
    xxh3_64(format!("{place:?} {module:?} {is_managed} {} {:?}", config.cluster_id, config.socket).as_bytes())
}

/// Like [`config_hash`], without what differs between the processes of one host.
pub(crate) fn settings_hash(config: &Config) -> u64 {
    config_hash(&Config { namespace: String::new(), refusal: None, secret: false, ..config.clone() })
}

/// Hash of everything that a node is started with: its settings, and which file the module is.
pub(crate) fn config_hash(config: &Config) -> u64 {
    let file = module_file().and_then(|path| path.metadata().ok());
    let file = file.map(|file| (file.dev(), file.ino(), file.size(), file.mtime(), file.mtime_nsec()));
    xxh3_64(format!("{config:?} {file:?}").as_bytes())
}

pub(crate) fn module_file() -> Option<PathBuf> {
    // SAFETY: the address is one of this module's functions, and zero is valid for `info`. The name is the loader's.
    unsafe {
        let mut info: libc::Dl_info = std::mem::zeroed();
        libc::dladdr(module_file as *const libc::c_void, &mut info);
        let name = info.dli_fname;
        (!name.is_null()).then(|| OsStr::from_bytes(CStr::from_ptr(name).to_bytes()).into())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_option_has_one_value_however_it_is_written() {
        for line in ["fpm -F -y /a", "fpm -y/a --pid /b", "fpm --fpm-config=/a", "fpm --daemonize --fpm-config /a"] {
            let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(super::option_values(&arguments, &["-y", "--fpm-config", "-p"]).collect::<Vec<_>>(), ["/a"]);
        }
    }
}
