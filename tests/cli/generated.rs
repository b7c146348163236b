//! Completions and man pages, which are generated from the arguments.

use super::{DONE, trine};

/// Has a shell load the completions and complete `trine queue pu`.
fn completed(shell: &str, script: &str) -> String {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("completions");
    let trine = trine_testkit::process::command(crate::TRINE).args(["completions", shell]).output().unwrap();
    assert!(trine.status.success());
    std::fs::write(&file, trine.stdout).unwrap();
    let output =
        std::process::Command::new(shell).args(["-c", script]).env("COMPLETIONS", &file).output().expect(shell);
    assert!(output.status.success() && output.stderr.is_empty(), "{shell}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "needs zsh and fish"]
fn three_shells_load_their_completions() {
    let bash =
        "source $COMPLETIONS; COMP_WORDS=(trine queue pu) COMP_CWORD=2; _trine trine pu queue; echo ${COMPREPLY[@]}";
    // Outside of an interactive shell, zsh only loads the function and says for which command it is.
    let zsh = "autoload -U compinit; compinit -D -u; source $COMPLETIONS; echo $_comps[trine] $+functions[_trine]";
    let fish = "source $COMPLETIONS; complete --do-complete 'trine queue pu'";
    for (shell, script, expected) in
        [("bash", bash, "push pull purge"), ("zsh", zsh, "_trine 1"), ("fish", fish, "push\t")]
    {
        let answer = completed(shell, script);
        assert!(answer.contains(expected), "{shell}: {answer}");
    }
}

#[tokio::test]
async fn every_command_has_a_man_page() {
    let temp = tempfile::tempdir().unwrap();
    let ended = trine("", &format!("manual {}", temp.path().display()), b"").await;
    assert_eq!((ended.code, ended.errors.as_str()), (DONE, ""));
    let mut unread = vec!["trine".to_owned()];
    let mut pages = 0;
    while let Some(command) = unread.pop() {
        let page = std::fs::read_to_string(temp.path().join(format!("{}.1", command.replace(' ', "-")))).unwrap();
        assert!(page.contains(".SH DESCRIPTION"), "{command}: {page}");
        pages += 1;
        // The commands below this one, as `--help` lists them.
        let help = trine("", &format!("{} --help", command.trim_start_matches("trine")), b"").await;
        unread.extend(crate::support::help::subcommands(help.text()).iter().map(|name| format!("{command} {name}")));
    }
    assert!(pages > 40, "{pages}");
    assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), pages);
}

#[test]
fn the_command_line_runs_under_a_small_stack_limit() {
    let arguments = ["-c", r#"ulimit -s 256 && exec "$0" --help"#, env!("CARGO_BIN_EXE_trine")];
    let output = std::process::Command::new("sh").args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
