//! A program that is not optimised says so, and no other does.

use support::{Cluster, OTHER, free_ports, quorate};

#[test]
fn dev_run_and_bench_say_whether_the_program_is_unoptimised() {
    if std::env::var_os(OTHER).is_some() {
        return support::skipped("the notice of an unoptimised build", "another program runs");
    }
    let output_of = |args: &[&str]| {
        let output = quorate(args);
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    // These two end at once: a file is in the place of the directory, and nothing listens at the port.
    let file = tempfile::NamedTempFile::new().unwrap();
    let (dir, port) = (file.path().to_str().unwrap(), free_ports(1).to_string());
    let mut texts = vec![
        output_of(&["dev", "--nodes", "1", "--dir", dir, "--resp-port", &port]),
        Cluster::start(1, &[]).log(0),
    ];
    if cfg!(feature = "bench") {
        texts.push(output_of(&[
            "bench",
            "--target",
            &format!("127.0.0.1:{port}"),
        ]));
    }
    for text in texts {
        assert_eq!(
            text.contains("is not optimised"),
            cfg!(unoptimised),
            "{text}"
        );
    }
}
