//! Reads etcd's command line from the manifest of a static pod.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::yaml::{self, Kind, Node};
use crate::{Error, Invocation, config_file};

/// Variables may refer to each other, so their size could grow exponentially.
const EXPANDED_BYTES_MAX: usize = 1 << 20;

/// Bounds the paths that are translated in `--auth-token`, which has five parts.
const TOKEN_PARTS_MAX: usize = 8;

const REMEDY: &str = "pass etcd's flags after -- instead";

impl Invocation {
    /// Parses the command line and the variables of a pod's etcd container. Paths in `hostPath`
    /// volumes become those of the host.
    pub fn from_pod(path: &str) -> Result<Invocation, Error> {
        let error = |problem| Error::Pod {
            path: path.to_owned(),
            problem,
        };
        let pod = yaml::load(path)
            .map_err(error)?
            .ok_or_else(|| error("it is empty".to_owned()))?;
        let container = Container::read(&pod["spec"]).map_err(error)?;
        let variables = container.variables.iter();
        let variables = variables.filter_map(|(name, value)| Some((name.clone(), value.clone()?)));
        let read_file = |file: &str| config_file::read(&container.on_host(file));
        let mut invocation = Invocation::parse_with(&container.arguments, variables, read_file)?;
        if let Invocation::Run(options) = &mut invocation {
            for value in options.values.values_mut() {
                value.text = if value.flag.name == "auth-token" {
                    let parts = value.text.splitn(TOKEN_PARTS_MAX, ',').map(|part| {
                        match part.split_once('=') {
                            Some((name, file)) => format!("{name}={}", container.on_host(file)),
                            None => part.to_owned(),
                        }
                    });
                    parts.collect::<Vec<_>>().join(",")
                } else {
                    container.on_host(&value.text)
                };
            }
        }
        Ok(invocation)
    }
}

#[derive(Default)]
struct Container {
    arguments: Vec<String>,
    /// A value is `None` if only the kubelet knows it.
    variables: BTreeMap<String, Option<String>>,
    /// The host's path for each mount point.
    mounts: BTreeMap<PathBuf, PathBuf>,
    expanded_bytes: usize,
}

impl Container {
    fn read(spec: &Node) -> Result<Container, String> {
        let all = items(&spec["containers"]);
        let etcd = all
            .iter()
            .find(|it| all.len() == 1 || text(&it["name"]) == "etcd");
        let etcd = etcd.ok_or("it is not a Pod with a container named etcd")?;
        if !items(&etcd["envFrom"]).is_empty() {
            return Err(format!("it does not have the values of envFrom; {REMEDY}"));
        }
        let mut container = Container::default();
        for variable in items(&etcd["env"]) {
            let name = text(&variable["name"]);
            let value = match variable["valueFrom"].kind {
                Kind::Mapping => Err(unknown(&name)),
                _ => container.expand(&text(&variable["value"])),
            };
            let value = if crate::is_server_variable(&name) {
                Some(value?)
            } else {
                value.ok()
            };
            container.variables.insert(name, value);
        }
        let words = items(&etcd["command"]).iter().chain(items(&etcd["args"]));
        let mut words = words.map(text).peekable();
        if let Some(program) = words.next_if(|word| !word.starts_with('-'))
            && !["etcd", "hstore-server"]
                .iter()
                .any(|it| Path::new(&program).ends_with(it))
        {
            return Err(format!("its command is {program}, not etcd; {REMEDY}"));
        }
        container.arguments = words
            .map(|it| container.expand(&it))
            .collect::<Result<_, _>>()?;
        for mount in items(&etcd["volumeMounts"]) {
            let volume = items(&spec["volumes"])
                .iter()
                .find(|it| it["name"].kind == mount["name"].kind);
            if let Some(host) = volume.and_then(|it| it["hostPath"]["path"].text()) {
                container.charge(host)?;
                let host = Path::new(host).join(text(&mount["subPath"]));
                container
                    .mounts
                    .insert(text(&mount["mountPath"]).into(), host);
            }
        }
        Ok(container)
    }

    /// Replaces `$(NAME)` as Kubernetes does: `$$` is an escape, and an undefined name stays.
    fn expand(&mut self, mut rest: &str) -> Result<String, String> {
        let mut expanded = String::new();
        while let Some((before, after)) = rest.split_once('$') {
            expanded += before;
            let reference = after.strip_prefix('(').and_then(|it| it.split_once(')'));
            if let Some((name, tail)) = reference
                && let Some(value) = self.variables.get(name)
            {
                let value = value.clone().ok_or_else(|| unknown(name))?;
                self.charge(&value)?;
                expanded += &value;
                rest = tail;
            } else {
                expanded.push('$');
                rest = after.strip_prefix('$').unwrap_or(after);
            }
        }
        Ok(expanded + rest)
    }

    fn charge(&mut self, copied: &str) -> Result<(), String> {
        self.expanded_bytes += copied.len();
        if self.expanded_bytes > EXPANDED_BYTES_MAX {
            return Err("its variables and volumes expand to more than 1 MiB".to_owned());
        }
        Ok(())
    }

    /// Translates a path through the innermost mount. Other text is unchanged.
    fn on_host(&self, value: &str) -> String {
        let path = Path::new(value);
        let translated = self.mounts.iter().rev().find_map(|(mount, host)| {
            let rest = path.strip_prefix(mount).ok().filter(|_| path.has_root())?;
            Some(host.iter().chain(rest).collect::<PathBuf>())
        });
        translated.as_deref().unwrap_or(path).display().to_string()
    }
}

fn unknown(variable: &str) -> String {
    format!("it does not have the value of {variable}; {REMEDY}")
}

fn items(node: &Node) -> &[Node] {
    if node.kind == Kind::List {
        &node.children
    } else {
        &[]
    }
}

fn text(node: &Node) -> String {
    node.text().unwrap_or_default().to_owned()
}
