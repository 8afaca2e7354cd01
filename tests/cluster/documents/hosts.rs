//! Runs the manual's production set-up, and then the examples that administer it.

use std::fs;
use std::process::{Child, Command, Stdio};

use super::example::{Kind, pages, parse_examples};
use crate::eventually;
use crate::harness::acquire_shared_permit;
use crate::process::{PROGRAM, free_base_port};

const SETUP_PAGE: &str = "docs/operate/linux.md";
/// This page runs last, because it replaces hosts that the others name.
const MEMBERSHIP_PAGE: &str = "docs/operate/membership.md";

/// The hosts that docs/operate/linux.md names, on this machine: `db1.example` and so on.
struct Hosts {
    base: u16,
    root: tempfile::TempDir,
    /// What each is set up with.
    setup: String,
    nodes: Vec<Child>,
}

impl Hosts {
    /// Returns each address that the manual names, with the loopback address that stands for it.
    fn addresses(&self) -> impl Iterator<Item = (String, String)> {
        let base = self.base;
        (1..=5).flat_map(move |n| {
            [0, 100, 200]
                .map(|port| (format!("db{n}.example:{}", 7301 + port), format!("127.0.0.1:{}", base + port + n)))
        })
    }

    /// Returns output as the manual's reader would see it.
    fn name_hosts(&self, printed: &str) -> String {
        self.addresses().fold(printed.to_owned(), |printed, (named, address)| printed.replace(&address, &named))
    }

    /// Prepares a script for a host. Its files are below its own folder, and each name of a host with
    /// a port is a loopback address, which the certificates name too.
    fn script_command(&self, script: &str, host: usize) -> Command {
        let root = self.root.path().display();
        let mut script = script.replace("$(hostname -f)", &format!("db{host}.example"));
        if let Some((before, names)) = script.split_once("steadfast certs ") {
            let names = names.replace(".example", ".example,127.0.0.1");
            script = format!("{before}steadfast certs {names}");
        }
        for folder in ["/etc/steadfast", "/var/lib/steadfast"] {
            script = script.replace(folder, &format!("{root}/db{host}.example{folder}"));
        }
        for (named, address) in self.addresses() {
            let listened = named.replace(&format!("db{host}.example"), "0.0.0.0");
            script = script.replace(&named, &address).replace(&listened, &address);
        }
        // `scp -p FILE... root@HOST:FOLDER` copies to that host's folder of settings.
        let others = format!(
            "chown() {{ :; }}; systemctl() {{ :; }}\n\
             scp() {{ for to; do :; done; to=${{to#*@}}; shift\n\
             while [ $# -gt 1 ]; do cp -p \"$1\" \"{root}/${{to%%:*}}/etc/steadfast/\"; shift; done; }}\n"
        );
        let mut command = Command::new("sh");
        command.args(["-e", "-c", &format!("{others}{script}")]).current_dir(self.root.path());
        command
    }

    /// Sets a host up, as the package and the manual do, and starts its node, as the service does.
    fn set_up_host(&mut self, host: usize) {
        let output = self.script_command(&self.setup, host).output().expect("a shell");
        assert!(output.status.success(), "host {host}: {output:?}");
        let unit = include_str!("../../../deploy/steadfast.service");
        let start = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/bin/steadfast"));
        let start = format!("exec {PROGRAM}{}", start.expect("it starts the program"));
        let log = fs::File::create(self.root.path().join(format!("db{host}.log")));
        let mut node = self.script_command(&start, host);
        node.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.expect("a file"));
        // Less to fill with zeros at the first start.
        node.env("STEADFAST_SEGMENT_BYTES", "16MiB");
        self.nodes.push(node.spawn().expect("a shell"));
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            drop(node.kill());
            drop(node.wait());
        }
    }
}

#[test]
#[ignore = "slow"]
fn production_setup_and_its_administration_work() {
    let _turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    for host in 1..=5 {
        // The package brings these.
        for folder in ["etc/steadfast", "var/lib/steadfast"] {
            let folder = root.path().join(format!("db{host}.example")).join(folder);
            fs::create_dir_all(folder).expect("a new folder");
        }
    }
    let mut hosts = Hosts { base: free_base_port(), root, setup: String::new(), nodes: Vec::new() };
    let mut pages = pages();
    pages.sort_by_key(|page| (page != SETUP_PAGE, page == MEMBERSHIP_PAGE));
    for example in pages.iter().flat_map(|page| parse_examples(page)) {
        if example.kind == Kind::Host {
            hosts.setup.clone_from(&example.text);
            (1..=3).for_each(|host| hosts.set_up_host(host));
        }
        for step in example.steps.iter().filter(|_| example.kind == Kind::Admin) {
            // The text says to start a node before adding it.
            let next = hosts.nodes.len() + 1;
            if step.command.starts_with("steadfast node") && step.command.contains(&format!("db{next}.")) {
                hosts.set_up_host(next);
            }
            // The nodes may still be starting, and these commands are idempotent.
            eventually(&format!("{}: {}", example.place, step.command), || {
                let output = hosts.script_command(&step.script(), 1).output().expect("a shell");
                let checked = step.check(&output, |printed| hosts.name_hosts(printed));
                checked.inspect_err(|difference| println!("{}: {difference}", example.place)).ok()
            });
        }
    }
    assert_eq!(hosts.nodes.len(), 5, "they were started");
}
