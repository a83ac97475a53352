//! A container engine of namespaces. It builds the last stage of the `Dockerfile` on this machine's PHP.
//!
//! Each container has its own network, host name, processes and root directory. The network has an MTU of 1,280 bytes
//! and drops IP fragments. One shared `/etc/hosts` stands in for DNS.

use std::fs::{self, File, Permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use support::fpm::client::Client;
use support::fpm::{fcgi, need_own_namespaces, proc};
use support::host::{module, print_tail};
use support::sources::root;
use support::{PATIENCE, assert_in_time, poll};
use tempfile::TempDir;
use yaml_rust2::{Yaml, YamlLoader};

/// Drops and counts the IP fragments that arrive in this network namespace.
pub const DROP_FRAGMENTS: &str = "nft 'add table ip narrow
    add chain ip narrow in { type filter hook prerouting priority -450; }
    add rule ip narrow in ip frag-off & 0x3fff != 0 counter drop'";

const ENVIRONMENT: [(&str, &str); 2] = [
    ("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"),
    ("PHP_INI_SCAN_DIR", "/usr/local/etc/php/conf.d"),
];

/// The layout of PHP's official image. The pool `test` is for the test's client, which dials a Unix socket. With the longer
/// timeout, a busy machine degrades no call.
const BASE_IMAGE: &str = r#"
    mkdir -p bin sbin etc/php/conf.d etc/php-fpm.d lib/php/extensions
    program() { printf '#!/bin/sh\n%s\n' "$2" >"$1"; chmod 755 "$1"; }
    program bin/php 'exec /usr/bin/php -c /usr/local/etc/php "$@"'
    program sbin/php-fpm 'exec /usr/sbin/php-fpm8.2 -c /usr/local/etc/php -y /usr/local/etc/php-fpm.conf "$@"'
    program bin/docker-php-ext-enable 'echo extension=/usr/local/lib/php/extensions/$1.so >$PHP_INI_SCAN_DIR/docker-php-ext-$1.ini'
    echo ephpm_kv.timeout_ms=2000 >etc/php/conf.d/test.ini
    printf '%s\n' '[global]' daemonize=no error_log=/proc/self/fd/2 'include=/usr/local/etc/php-fpm.d/*.conf' >etc/php-fpm.conf
    printf '[%s]\nlisten=%s\nuser=www-data\npm=static\npm.max_children=2\n' test /mnt/sock www 9000 >etc/php-fpm.d/www.conf
"#;

/// Runs a shell script that must succeed, and returns its output.
pub fn sh(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().expect("sh runs");
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The documents of a file in `examples/containers/`.
pub fn example(name: &str) -> Vec<Yaml> {
    YamlLoader::load_from_str(&fs::read_to_string(root().join("examples/containers").join(name)).expect(name))
        .expect(name)
}

/// A string that the file must have.
pub fn text(value: &Yaml) -> &str {
    value.as_str().unwrap_or_else(|| panic!("not a string: {value:?}"))
}

/// A list that the file must have.
pub fn list(value: &Yaml) -> &[Yaml] {
    value.as_vec().unwrap_or_else(|| panic!("not a list: {value:?}"))
}

/// A list of strings that the file must have.
pub fn words(value: &Yaml) -> Vec<&str> {
    list(value).iter().map(text).collect()
}

/// How to run a container.
#[derive(Clone, Default)]
pub struct Spec {
    pub hostname: String,
    /// The user, and its groups with the primary one first. `None`: root.
    pub user: Option<(i64, Vec<i64>)>,
    pub env: Vec<(String, String)>,
    /// Files or directories of the test, and where the container sees them.
    pub mounts: Vec<(PathBuf, String)>,
}

/// The image and the network.
pub struct Engine {
    dir: TempDir,
    command: Vec<String>,
    stop_signal: String,
    last_address: AtomicU8,
}

impl Engine {
    /// Builds the image, and makes the network.
    pub fn new() -> Self {
        need_own_namespaces();
        let dir = TempDir::new().expect("a directory");
        let at = dir.path().display().to_string();
        let mut engine = Self { dir, command: Vec::new(), stop_signal: String::new(), last_address: AtomicU8::new(0) };
        sh(&format!(
            "mount -t tmpfs -o mode=755 tmpfs {at}; cd {at}; mkdir upper work image; touch hosts
            mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work overlay image
            rm -rf image/var/lib/ephpm_kv image/var/tmp/ephpm_kv-*
            cd image/usr/local; {BASE_IMAGE}
            ip link add switch mtu 1280 up type bridge; ip address add 10.78.0.254/24 dev switch"
        ));
        let dockerfile = fs::read_to_string(root().join("Dockerfile")).expect("the Dockerfile");
        let last_stage = dockerfile.rsplit("\nFROM ").next().expect("a stage").lines().skip(1);
        last_stage.filter(|line| !line.starts_with('#')).for_each(|line| engine.build(line));
        sh(&format!("umount {at}/image"));
        engine
    }

    fn build(&mut self, line: &str) {
        let image = self.dir.path().join("image");
        let copy = |from: PathBuf, to: &str| _ = fs::copy(from, image.join(to)).expect(line);
        match line.split_once(' ').expect(line) {
            ("RUN", script) => {
                let status = Command::new("chroot").arg(&image).args(["sh", "-c", script]).envs(ENVIRONMENT).status();
                assert!(status.expect("chroot runs").success(), "{line}");
            }
            ("COPY", "--from=build /usr/local/lib/php/extensions /usr/local/lib/php/extensions") => {
                copy(module(), "usr/local/lib/php/extensions/ephpm_kv.so");
            }
            ("COPY", "--from=build /usr/local/bin/ephpm-kv /usr/local/bin/") => {
                copy(root().join("php/bin/ephpm-kv"), "usr/local/bin/ephpm-kv");
            }
            ("STOPSIGNAL", name) => self.stop_signal = name.trim_start_matches("SIG").to_owned(),
            ("CMD", json) => {
                let command = YamlLoader::load_from_str(json).expect(line);
                self.command = words(&command[0]).into_iter().map(str::to_owned).collect();
            }
            _ => panic!("the test does not know this line of the Dockerfile: {line}"),
        }
    }

    /// A new directory with this mode.
    pub fn directory(&self, mode: u32) -> PathBuf {
        let path = TempDir::new_in(&self.dir).expect("a directory").keep();
        fs::set_permissions(&path, Permissions::from_mode(mode)).expect("permissions");
        path
    }

    /// A new file with this mode.
    pub fn file(&self, text: &str, mode: u32) -> PathBuf {
        let path = self.directory(0o755).join("file");
        fs::write(&path, text).and_then(|()| fs::set_permissions(&path, Permissions::from_mode(mode))).expect("a file");
        path
    }

    /// A new volume. As in Docker, it gets the mode of the directory that the image has at `target`.
    pub fn volume(&self, target: &str) -> PathBuf {
        let in_image = self.dir.path().join(format!("upper{target}"));
        self.directory(in_image.metadata().expect(target).permissions().mode())
    }

    /// An address that no container has had.
    pub fn address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 78, 0, self.last_address.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Replaces the names that all containers resolve.
    pub fn set_names<'a>(&self, names: impl IntoIterator<Item = (&'a str, Ipv4Addr)>) {
        let lines: Vec<String> = names.into_iter().map(|(name, address)| format!("{address} {name}\n")).collect();
        fs::write(self.dir.path().join("hosts"), lines.concat()).expect("the names");
    }

    /// Runs the image's command as process 1, and waits until it listens.
    pub fn run(&self, spec: &Spec, address: Ipv4Addr) -> Container {
        let (dir, shared) = (self.directory(0o755), self.directory(0o777));
        let mut script = format!(
            "hostname {hostname}; ip link set lo up
            ip link add eth0 mtu 1280 up type veth peer name {port} mtu 1280 netns {outside}
            nsenter --net={outside} ip link set {port} master switch up
            ip address add {address}/24 dev eth0; {DROP_FRAGMENTS}
            cp -a ../upper upper; mkdir work root; mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work overlay root
            mount -t proc proc root/proc; mount --rbind /dev root/dev
            bind() {{ if [ -d $1 ]; then mkdir -p root$2; else mkdir -p root${{2%/*}}; touch root$2; fi; mount --bind $1 root$2; }}
            bind ../hosts /etc/hosts; bind {shared} /mnt; cp {page} root/srv/eval.php\n",
            hostname = spec.hostname,
            port = format_args!("port{}", address.octets()[3]),
            outside = format_args!("/proc/{}/ns/net", std::process::id()),
            shared = shared.display(),
            page = root().join("tests/php/fpm/eval.php").display(),
        );
        script.extend(spec.mounts.iter().map(|(from, to)| format!("bind {} {to}\n", from.display())));
        script.push_str("exec chroot root \"$@\"");
        let log = self.file("", 0o666);
        let mut command = Command::new("unshare");
        command.args([
            "--net",
            "--uts",
            "--ipc",
            "--pid",
            "--mount",
            "--fork",
            "--kill-child",
            "sh",
            "-ec",
            &script,
            "sh",
        ]);
        as_user(&mut command, spec).args(&self.command).current_dir(dir).stdin(Stdio::null());
        let child = command.stderr(File::options().append(true).open(&log).expect("the log")).spawn().expect("unshare");
        let pool = fcgi::Pool { socket: shared.join("sock"), scripts: "/srv".into() };
        let client = Client::new(&spec.hostname, "test", pool);
        let container =
            Container { spec: spec.clone(), address, client, child, log, stop_signal: self.stop_signal.clone() };
        poll("php-fpm listens", PATIENCE, || {
            Some(container.log()).filter(|log| !log.contains("ready to handle connections")).map_or(Ok(()), Err)
        });
        container
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.dir.path()).status();
    }
}

/// Gives the rest of the command the container's user and environment.
fn as_user<'a>(command: &'a mut Command, spec: &Spec) -> &'a mut Command {
    if let Some((user, groups)) = &spec.user {
        let groups: Vec<String> = groups.iter().map(i64::to_string).collect();
        command.args(["setpriv", "--reuid", &user.to_string(), "--regid", &groups[0], "--groups", &groups.join(",")]);
    }
    command.env_clear().envs(ENVIRONMENT).envs(spec.env.clone())
}

/// A running container. Dropping it kills its processes.
pub struct Container {
    pub spec: Spec,
    pub address: Ipv4Addr,
    pub client: Client,
    child: Child,
    log: PathBuf,
    stop_signal: String,
}

impl Container {
    /// What its processes have written to stderr.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).expect("the log")
    }

    fn first_process(&self) -> String {
        proc::children(self.child.id())[0].to_string()
    }

    /// Runs a command in it, as `docker exec` does.
    pub fn exec(&self, words: &[&str]) -> Output {
        let mut command = Command::new("nsenter");
        command.args(["--all", "--root", "--wd", "--target", &self.first_process()]);
        as_user(&mut command, &self.spec).args(words).output().expect("nsenter runs")
    }

    /// Repeats a probe until it succeeds within its timeout.
    pub fn await_probe(&self, words: &[&str], period: Duration, timeout: Duration) {
        let timeout = timeout.as_secs().to_string();
        poll(&format!("{} is ready", self.spec.hostname), PATIENCE, || {
            let output = self.exec(&[&["timeout", &timeout], words].concat());
            if output.status.success() {
                return Ok(());
            }
            std::thread::sleep(period);
            Err(format!("{output:?}"))
        });
    }

    /// Sends the image's stop signal to process 1, which must succeed, on an idle machine within `grace`. Returns the log.
    pub fn stop(mut self, grace: Duration) -> String {
        let dropped = sh(&format!("nsenter --net --target {} nft list table ip narrow", self.first_process()));
        assert!(dropped.contains("counter packets 0 "), "fragments have arrived: {dropped}");
        sh(&format!("kill -s {} {}", self.stop_signal, self.first_process()));
        let begun = Instant::now();
        let status =
            poll("the container ends", PATIENCE, || self.child.try_wait().expect("a status").ok_or_else(String::new));
        assert_in_time("the stop of a container", begun.elapsed(), grace);
        assert!(status.success(), "{status}");
        self.log()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
        if std::thread::panicking() {
            print_tail(&self.spec.hostname, Path::new(&self.log));
        }
    }
}
