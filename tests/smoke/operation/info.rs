//! `INFO`, as monitoring tools read it.

use support::{Cluster, PATIENCE, eventually, expect};

#[test]
fn tools_find_the_fields_and_filters_that_they_ask_for() {
    let cluster = Cluster::start(1, &[]);
    let (node, other) = (&mut cluster.connect(0), &mut cluster.connect(0));
    expect(node, "CONFIG GET slowlog-max-len", "slowlog-max-len");
    expect(node, "INFO persistence", "rdb_changes_since_last_save:");
    expect(other, "MULTI;GET x;EXEC", "nil");
    expect(node, "CLIENT LIST", "cmd=exec");
    expect(node, "CLIENT KILL MAXAGE 1000", "int(0)");
    eventually("the other client is old enough", PATIENCE, || {
        let mut kill = redis::cmd("CLIENT");
        kill.arg(&["KILL", "MAXAGE", "1"]).query(node) == Ok(1)
    });
}
