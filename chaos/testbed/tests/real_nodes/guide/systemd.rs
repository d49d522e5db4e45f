//! Stands in for a machine's system directories, users and systemd. The directories are under `~/root`.

use super::machines::Machines;
use std::fs;

/// Puts the package's files into each machine's home directory, and creates its system directories.
pub async fn prepare(machines: &Machines, names: &[&str]) {
    machines.install("useradd", "exit 0");
    machines.install("journalctl", "exit 0");
    machines.install("runuser", "shift 3 && exec \"$@\"");
    let units = format!("{}/../../deploy/*.service", env!("CARGO_MANIFEST_DIR"));
    for machine in names {
        machines.shell(machine).output(&format!("cp {units} ../../bin/muxd ../../bin/muxcli .")).await;
        enter(machines, machine, "mkdir -p /etc/systemd/system /usr/local/bin /var/lib").await;
    }
}

/// Moves the system paths in a text to the machine's home directory.
pub fn localized(machines: &Machines, machine: &str, text: &str) -> String {
    let marked = ["/etc/", "/var/", "/usr/local/"]
        .iter()
        .fold(text.replace("/home/lnd", "\0"), |text, dir| text.replace(dir, &format!("\0/root{dir}")));
    marked.replace('\0', machines.home(machine).to_str().unwrap())
}

/// Runs a command line that must succeed, and returns its output.
pub async fn enter(machines: &Machines, machine: &str, line: &str) -> String {
    println!("{machine}# {line}");
    machines.shell(machine).output(&localized(machines, machine, line)).await
}

/// Starts an installed unit. Of the system directories, it can write only to those that the unit names.
pub async fn start(machines: &mut Machines, machine: &str, unit: &str) {
    let root = machines.home(machine).join("root");
    let text = fs::read_to_string(root.join(format!("etc/systemd/system/{unit}.service"))).unwrap();
    let text = localized(machines, machine, &text);
    let values = |key: &'static str| text.lines().filter_map(move |line| line.strip_prefix(key));
    let state = root.join("var/lib").join(values("StateDirectory=").next().unwrap());
    fs::create_dir_all(&state).unwrap();
    let (root, state) = (root.to_str().unwrap(), state.to_str().unwrap());
    let writable = values("ReadWritePaths=-").filter(|path| fs::exists(path).unwrap());
    let mounts: Vec<_> =
        [root, state].into_iter().chain(writable).map(|path| format!("mount --bind {path} {path}")).collect();
    let line = format!(
        "env STATE_DIRECTORY={state} unshare --mount sh -c '{} && mount -o remount,bind,ro {root} && exec {}'",
        mounts.join(" && "),
        values("ExecStart=").next().unwrap()
    );
    machines.keep_running(machine, &line, " INFO ").await;
}
