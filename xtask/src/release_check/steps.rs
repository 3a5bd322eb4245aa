//! The steps of the release check: their two sizes, their inputs and the programs that they test.
//!
//! Invariant: the default size leaves out only steps that repeat another one with more seeds.

use std::env::consts::ARCH;

use super::inputs::Inputs;
use super::programs::Programs;
use crate::dist::deploy::DEPLOYMENTS;
use crate::soak::{self, Size};

/// The default size of the soak's runs, by their full size. The others have only one size.
const SHORT_RUNS: [(&str, &str); 15] = [
    // CI runs the first 150 seeds.
    ("sim --seeds 1000", "sim --from 151 --seeds 250"),
    (
        "sim --scenario all --seeds 20",
        "sim --scenario all --seeds 3 --no-regressions",
    ),
    (
        "sim replay --seed 1 --seeds 100",
        "sim replay --seed 1 --seeds 15",
    ),
    ("sim weather --seeds 500", "sim weather --seeds 50"),
    (
        "sim --scenario links --seeds 300",
        "sim --scenario links --seeds 40 --no-regressions",
    ),
    (
        "sim --scenario losses --seeds 1000",
        "sim --scenario losses --seeds 200 --no-regressions",
    ),
    (
        "sim --scenario progress --seeds 2000",
        "sim --scenario progress --seeds 150 --no-regressions",
    ),
    (
        "sim --scenario slow-disks --seeds 2000",
        "sim --scenario slow-disks --seeds 150 --no-regressions",
    ),
    (
        "sim --scenario clocks --seeds 2000",
        "sim --scenario clocks --seeds 200 --no-regressions",
    ),
    (
        "chaos --rounds kill=500,power=300",
        "chaos --rounds kill=100,power=60",
    ),
    ("chaos --duration 30m", "chaos --duration 6m"),
    (
        "chaos --duration 10m --nodes 5",
        "chaos --duration 2m --nodes 5",
    ),
    ("kubernetes --rounds 10", "kubernetes --rounds 2"),
    ("upgrade --hold 1m", "upgrade"),
    ("takeover --rounds 50", "takeover --rounds 15"),
];

/// The runs that only add seeds.
const FULL_ONLY: [&str; 5] = [
    "soak-sim-5",
    "soak-sim-6",
    "soak-sim-7",
    "soak-sim-8",
    "soak-takeover-2",
];

const PACKAGE_FILES: &[&str] = &[
    "LICENSE",
    "packaging/debian",
    "packaging/glibc.txt",
    "packaging/helm/files/alerts.yaml",
    "packaging/helm/files/dashboard.json",
    "packaging/hstore.env",
    "packaging/hstore.service",
    "packaging/hstore.spec",
    "xtask/src/dist",
];

const DEPLOYMENT_FILES: &[&str] = &[
    ".dockerignore",
    "Dockerfile",
    "compose.trial.yaml",
    "compose.yaml",
    "packaging",
    "xtask/src/dist",
    "xtask/src/releases.rs",
];

#[derive(Default)]
pub(super) struct Step {
    pub(super) name: String,
    /// The arguments of `cargo`.
    full: String,
    short: Option<String>,
    pub(super) inputs: Inputs,
    /// The programs that it tests, which another step builds.
    pub(super) programs: Option<Programs>,
    /// Whether its result is independent of real time, so that it can use the CPU that others leave.
    pub(super) is_background: bool,
    /// A subdirectory to use as cargo's target directory.
    pub(super) target_dir: Option<&'static str>,
}

impl Step {
    fn new(name: &str, task: &str) -> Step {
        Step {
            name: name.to_owned(),
            full: format!("xtask {task}"),
            ..Step::default()
        }
    }

    /// Returns the arguments of `cargo`.
    pub(super) fn task(&self, size: Size) -> &str {
        match (size, &self.short) {
            (Size::Short, Some(short)) => short,
            _ => &self.full,
        }
    }

    /// Returns the variables that set the volume of its tests.
    pub(super) fn variables(&self, size: Size) -> Vec<(&'static str, &'static str)> {
        match self.inputs.tests {
            Some(_) => soak::variables(size).to_vec(),
            None => Vec::new(),
        }
    }

    pub(super) fn belongs_to(&self, size: Size) -> bool {
        size == Size::Full || !FULL_ONLY.contains(&self.name.as_str())
    }

    fn short(mut self, task: &str) -> Step {
        self.short = Some(format!("xtask {task}"));
        self
    }

    fn packages(mut self, names: &[&'static str]) -> Step {
        self.inputs.packages.extend(names);
        self
    }

    fn tests(mut self, package: &'static str) -> Step {
        self.inputs.tests = Some(package);
        self
    }

    fn paths(mut self, paths: &[&'static str]) -> Step {
        self.inputs.paths.extend(paths);
        self
    }

    fn builds(self, programs: Programs) -> Step {
        self.packages(&["hstore-server", "hstore-cli"])
            .paths(programs.build_files())
    }

    fn runs(mut self, programs: Programs) -> Step {
        self.programs = Some(programs);
        self.builds(programs).paths(&[".ci/install-tools"])
    }

    fn background(mut self) -> Step {
        self.is_background = true;
        self
    }

    fn target_dir(mut self, name: &'static str) -> Step {
        self.target_dir = Some(name);
        self
    }
}

/// Returns all steps. The builds come first, so that the seeds run beside the steps that wait.
pub(super) fn all() -> Vec<Step> {
    let other = if ARCH == "aarch64" {
        "x86_64"
    } else {
        "aarch64"
    };
    let package = |name, arch| {
        let step = Step::new(name, &format!("dist --static {arch} --check"));
        step.builds(Programs::Static).paths(PACKAGE_FILES)
    };
    let interop = |name, task| {
        Step::new(name, task)
            .packages(&["hstore-tools"])
            .paths(&["testing/interop"])
            .runs(Programs::Static)
    };
    let mut steps = vec![
        package(Programs::Static.step(), ARCH),
        Step::new(Programs::Dynamic.step(), "install-check")
            .short("install-check --debug")
            .builds(Programs::Dynamic),
        // Building the standard library makes cargo discard other builds in the same directory.
        package("packages-cross", other)
            .short(&format!("dist --static {other} --check --profile dev"))
            .target_dir("cross"),
        // In the main target directory, this would hold the lock that every other step needs.
        Step::new("lints", "verify --no-tests")
            .paths(&[""])
            .background()
            .target_dir("lint"),
        Step::new("macos", "portability macos")
            .paths(&[""])
            .background(),
        Step::new("portable", "portability test").paths(&[""]),
        Step::new("counts", "bench count")
            .packages(&["hstore-bench", "hstore-storage"])
            .paths(&["docs/counts.txt"])
            .background(),
        interop("clients", "clients").paths(&["examples"]),
        interop("suites", "suites").paths(&["docs/etcd-compatibility.md"]),
        interop("dashboard", "page-check"),
        interop("rest", "rest-check"),
    ];
    steps.extend(DEPLOYMENTS.map(|name| {
        let step = Step::new(name, &format!("deploy-check {name}"));
        let pages: &[&str] = match name {
            "systemd" => &["docs/guide/deploy.md"],
            "recipes" => &[
                "docs/guide/service-registration.md",
                "docs/reference/http.md",
            ],
            _ => &[],
        };
        step.paths(DEPLOYMENT_FILES)
            .paths(pages)
            .runs(Programs::Static)
    }));
    steps.extend(
        soak::runs()
            .into_iter()
            .map(|(name, task)| soak_step(name, task)),
    );
    // The other runs of `chaos` cannot shift the clock of a static server.
    let clocks = Step::new("clocks", "chaos --duration 10m")
        .short("chaos --duration 1m --faults clock,kill");
    steps.push(clocks.packages(&["hstore-tools"]).runs(Programs::Dynamic));
    steps
}

fn soak_step(name: String, full: String) -> Step {
    let task = full.strip_prefix("xtask ").unwrap_or(&full).to_owned();
    let mut step = Step {
        name,
        full,
        ..Step::default()
    };
    if let Some((_, short)) = SHORT_RUNS.iter().find(|(long, _)| *long == task) {
        step = step.short(short);
    }
    match task.split(' ').collect::<Vec<_>>()[..] {
        ["sim", "weather", ..] => step
            .packages(&["hstore-tools"])
            .tests("hstore-e2e")
            .background(),
        ["sim", ..] => step.packages(&["hstore-tools", "hstore-sim"]).background(),
        ["test", .., "restorable_archive_restores"] => step.tests("hstore-backup"),
        // A preloaded library makes sectors unreadable.
        ["test", .., "damage_matrix"] => step.tests("hstore-e2e").runs(Programs::Dynamic),
        ["test", ..] => step.tests("hstore-e2e").runs(Programs::Static),
        ["kubernetes", ..] => step
            .packages(&["hstore-tools"])
            .paths(&["packaging/kubernetes.yaml"])
            .runs(Programs::Static),
        _ => step.packages(&["hstore-tools"]).runs(Programs::Static),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;
    use crate::metadata::metadata;
    use crate::shell;

    #[test]
    fn default_size_keeps_every_kind_of_check() {
        let kinds = |size| -> BTreeSet<String> {
            let steps = all().into_iter().filter(|step| step.belongs_to(size));
            let is_kind = |word: &&str| *word != "--from" && word.parse::<u32>().is_err();
            steps
                .map(|step| step.full.split(' ').filter(is_kind).collect())
                .collect()
        };
        assert_eq!(kinds(Size::Short), kinds(Size::Full));
        for (full, _short) in SHORT_RUNS {
            let task = format!("xtask {full}");
            assert!(all().iter().any(|step| step.full == task), "{full}");
        }
    }

    #[test]
    fn a_file_is_an_input_only_of_the_steps_that_use_it() {
        let root = shell::root();
        let metadata = metadata().unwrap();
        let steps = all();
        for path in steps.iter().flat_map(|step| &step.inputs.paths) {
            assert!(root.join(path).exists(), "{path}");
        }
        let shown = [
            "packages",
            "lints",
            "kubelet",
            "soak-sim-1",
            "soak-chaos-1",
            "soak-damage",
        ];
        for (path, expected) in [
            ("README.md", ""),
            ("crates/hstore-client/README.md", ""),
            ("Cargo.lock", &shown.join(" ")),
            ("crates/hstore-node/src/contests.rs", &shown.join(" ")),
            ("crates/hstore-node/src/watch/tests.rs", "lints"),
            (
                "crates/hstore-server/src/lib.rs",
                "packages lints kubelet soak-chaos-1 soak-damage",
            ),
            ("packaging/helm/values.yaml", "lints kubelet"),
            ("testing/tools/src/main.rs", "lints soak-sim-1 soak-chaos-1"),
            ("testing/e2e/tests/processes/main.rs", "lints soak-damage"),
            ("testing/sim/src/lib.rs", "lints soak-sim-1 soak-damage"),
            ("xtask/src/release_check/mod.rs", "lints"),
        ] {
            let uses = |step: &&Step| {
                step.inputs
                    .resolve(&root, &metadata)
                    .contains(Path::new(path))
            };
            let names = steps.iter().filter(uses).map(|step| step.name.as_str());
            let names: Vec<_> = names.filter(|name| shown.contains(name)).collect();
            assert_eq!(names.join(" "), expected, "{path}");
        }
    }
}
