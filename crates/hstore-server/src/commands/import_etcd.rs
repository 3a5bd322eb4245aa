//! `import-etcd`: imports a running etcd into the data directory of a new cluster.

use hstore_import::{Cutover, TlsFiles};
use hstore_runtime::owner::start_hint;
use hstore_term::phrase::count;
use hstore_term::{CommandError, Exit, output};
use serde_json::json;

use crate::args::{ImportEtcd, Output};
use crate::reach::admin_credentials;

pub(super) async fn run(import: &ImportEtcd, output: Output) -> Result<Exit, CommandError> {
    let cutover = match (import.once, import.until_idle) {
        (true, _) => Cutover::Once,
        (false, Some(time)) => Cutover::Idle(time),
        (false, None) => Cutover::Manual,
    };
    let options = import.target.options();
    let files = TlsFiles {
        cacert: import.cacert.clone(),
        identity: import.cert.clone().zip(import.key.clone()),
    };
    let user = admin_credentials::cli_auth_request();
    let (builder, imported) = hstore_import::run(
        &import.endpoints,
        &files,
        user,
        &options,
        cutover,
        import.disable_auth,
    )
    .await?;
    let data = output::path(&builder.data);
    if output.is_json() {
        output::print_line(json!({
            "result": "imported",
            "cluster": builder.cluster_name,
            "node": builder.name,
            "data": builder.data.display().to_string(),
            "keys": imported.keys,
            "revision": imported.revision,
            "leases": imported.leases,
            "followed": imported.replicated,
            "later": imported.later_revisions,
        }));
        return Ok(Exit::Ok);
    }
    if imported.later_revisions > 0 {
        output::eprint_line(format_args!(
            "note: etcd received writes during verification; {} later revisions were also imported",
            imported.later_revisions
        ));
    }
    output::eprint_line(format_args!("  data    {data}"));
    output::eprint_line(format_args!("  start   {}", start_hint(&builder.data, "")));
    output::print_line(format_args!(
        "imported {} and {}, revision {}; etcd and hstore agree at revision {}",
        count(imported.keys, "key"),
        count(imported.leases, "lease"),
        imported.revision + imported.later_revisions,
        imported.revision
    ));
    Ok(Exit::Ok)
}
