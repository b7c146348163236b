"""The mistakes that `deploy` and `install` have to survive. They are made on db4, with a cluster of one node in the folder `trial`."""

from __future__ import annotations

from machines import Machine, soon

DEPLOY = "trial/operator/deploy node1 db4.example"
OTHER_DATA = "the data of another node or cluster"


class Guards:
    def __init__(self, laptop: Machine, host: Machine) -> None:
        self.laptop, self.host = laptop, host

    def check_all(self) -> None:
        self.laptop.run("trine init --out trial --host db4.example --app trial")
        for check in [
            self.the_default_node_of_the_package_stays,
            self.a_repeated_deploy_changes_nothing,
            self.a_wrong_machine_is_refused,
            self.an_edit_on_the_host_stays,
            self.an_unmerged_or_wrong_file_is_refused,
            self.the_defaults_replace_no_edit,
            self.a_failed_backup_is_reported_and_tried_again,
            self.an_interrupted_upload_installs_nothing,
            self.a_worker_that_does_not_start_is_reported,
            self.a_restore_overwrites_no_data,
            self.an_interrupted_restore_is_completed_once,
        ]:
            print(check.__name__.replace("_", " "))
            check()
            assert not self.host.run("find /var/tmp -name 'trine.*'") + self.laptop.run("find trial -name '.deploy.*'")
        self.host.run("systemctl disable --now trine; rm -r /var/lib/trine* /etc/trine/*.{toml,pem} /etc/systemd/system/trine.service")
        self.host.run("systemctl daemon-reload")

    def trine(self, words: str) -> str:
        soon(lambda: self.laptop.run(". trial/operator/env; trine health"))
        return self.laptop.run(f". trial/operator/env; trine {words}")

    def changes_nothing(self, command: str, fails_with: str | None = None) -> None:
        look = "systemctl show trine -p MainPID; find /etc/trine /etc/systemd/system -type f -printf '%p %i %T@\n'"
        before = self.host.run(look)
        self.laptop.run(command, fails_with)
        assert self.host.run(look) == before

    def the_default_node_of_the_package_stays(self) -> None:
        self.host.run("systemctl start trine")
        self.changes_nothing(DEPLOY, OTHER_DATA)
        self.host.run("systemctl stop trine")
        self.changes_nothing(DEPLOY, OTHER_DATA)
        self.host.run("mv /var/lib/trine /var/lib/trine.default")
        self.laptop.run(DEPLOY)
        self.trine("cache put colour red")

    def a_repeated_deploy_changes_nothing(self) -> None:
        self.changes_nothing(DEPLOY)
        self.host.run("sed -i '1i echo Welcome' ~admin/.bashrc")
        self.changes_nothing("trial/operator/deploy node1/ admin@db4")

    def a_wrong_machine_is_refused(self) -> None:
        self.laptop.run("cp -a trial grown; trine init --out grown --host db3.example; trine init --out other --host db4.example")
        self.changes_nothing("grown/operator/deploy node1 db3.example", "the machine of another node")
        self.changes_nothing("grown/operator/deploy node2 db4", OTHER_DATA)
        self.changes_nothing("other/operator/deploy node1 db4.example", OTHER_DATA)
        self.changes_nothing("trial/operator/deploy operator db4.example", "usage")

    def an_edit_on_the_host_stays(self) -> None:
        self.host.run("echo 'log = \"warn\"' >>/etc/trine/trine.toml")
        self.changes_nothing(f"trine init --out trial --renew; {DEPLOY}", "was edited on this machine")
        self.host.run("rm /etc/trine/trine.toml")
        assert "need a restart" in self.laptop.run(f"echo 'log = \"warn\"' >>trial/node1/trine.toml; {DEPLOY}")

    def an_unmerged_or_wrong_file_is_refused(self) -> None:
        self.laptop.run("trine init --out trial --host db4.example,a", "trine.toml.new")
        self.changes_nothing(DEPLOY, "merge trine.toml.new")
        self.changes_nothing(f"mv trial/node1/trine.toml.new merged; echo 'typo = 1' >>trial/node1/trine.toml; {DEPLOY}", "typo")
        self.changes_nothing(f"sed s,/var/lib/,, merged >trial/node1/trine.toml; {DEPLOY}", "absolute path")
        self.laptop.run(f"echo 'log = \"warn\"' >>merged; mv merged trial/node1/trine.toml; {DEPLOY}")

    def the_defaults_replace_no_edit(self) -> None:
        assert "node1/trine.toml" in self.laptop.run("rm trial/node1/trine.toml; trine init --out trial")
        self.changes_nothing(DEPLOY, "has only the defaults")
        self.host.run("rm /etc/trine/trine.toml")
        self.laptop.run(DEPLOY)

    def a_failed_backup_is_reported_and_tried_again(self) -> None:
        deploy, state = "trial/operator/deploy backup db4.example", "systemctl show trine-backup -P SubState"
        self.host.run("systemctl stop trine")
        self.laptop.run(deploy, "trine-backup.service has failed")
        assert self.host.run(state) == "auto-restart"
        self.host.run("systemctl start trine")
        self.trine("cache get colour")
        assert "there is a new backup" in self.laptop.run(deploy)
        assert self.host.run(state) == "dead"
        self.host.run("systemctl disable --now trine-backup.timer; rm -r /etc/trine-backup /etc/systemd/system/trine-backup.*")

    def an_interrupted_upload_installs_nothing(self) -> None:
        self.laptop.run("""mkdir cut; printf '#!/bin/sh\nhead -c 5000 | /usr/bin/ssh "$@"\n' >cut/ssh; chmod +x cut/ssh""")
        self.changes_nothing(f"trine init --out trial --renew; PATH=~/cut:$PATH {DEPLOY}", "tar:")

    def a_worker_that_does_not_start_is_reported(self) -> None:
        deploy = "trial/operator/deploy trial db4.example"
        self.changes_nothing(deploy, "code in /srv/trial first")
        self.host.run("mkdir /srv/trial")
        self.laptop.run(deploy, "No such file or directory")
        self.host.run("systemctl disable --now trial-worker; rm -r /etc/trine-trial")

    def a_restore_overwrites_no_data(self) -> None:
        self.trine("backup trial.bak")
        self.trine("cache put colour green")
        self.changes_nothing(f"trine init --out trial --restore trial.bak; {DEPLOY}", OTHER_DATA)
        assert self.trine("cache get colour") == "green"
        # The operator can still keep the old cluster.
        self.laptop.run("mv trial/node1/data restored; mv trial/operator/cluster.json restored.json")
        self.laptop.run(f"cp trial/operator/cluster-*.json trial/operator/cluster.json; trine init --out trial; {DEPLOY}")
        assert self.trine("cache get colour") == "green"
        self.laptop.run("mv restored trial/node1/data; mv restored.json trial/operator/cluster.json; trine init --out trial")
        self.host.run("systemctl stop trine; rm /var/lib/trine/identity")
        self.changes_nothing(DEPLOY, "is not empty")
        self.host.run("mv /var/lib/trine /var/lib/trine.old")

    def an_interrupted_restore_is_completed_once(self) -> None:
        self.host.run("mkdir /var/lib/trine; mount -t tmpfs -o size=8k none /var/lib/trine")
        self.laptop.run(f"cp -a trial/node1/data restored; {DEPLOY}", "No space left")
        self.host.run("mount -o remount,size=4g /var/lib/trine")
        self.laptop.run(f"{DEPLOY}; test ! -e trial/node1/data")
        assert self.trine("cache get colour") == "red"
        self.trine("cache put colour blue")
        # As if the connection had broken just before `deploy` learned of its success.
        self.changes_nothing(f"mv restored trial/node1/data; {DEPLOY}")
        assert self.trine("cache get colour") == "blue"
        self.host.run("systemctl stop trine; umount /var/lib/trine")
