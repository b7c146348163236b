
# With the argument `producer`, installs only what a web process needs to send jobs.
role=${1:-worker}
[ -e "$role.pem" ] || fail "expected the argument worker or producer"
if [ "$role" = worker ] && [ ! -d /srv/@APP@ ] && grep -qx WorkingDirectory=/srv/@APP@ @APP@-worker.service; then
  fail "put the application's code in /srv/@APP@ first"
fi

prepare @APP@ /etc/trine-@APP@
put /etc/trine-@APP@ "$role.pem" "$role.env"
if [ "$role" = producer ]; then
  echo "start or restart the application in the group $group, with the variables of /etc/trine-@APP@/producer.env"
  exit
fi

put "$units" @APP@-worker.service
systemctl daemon-reload
# Even if no file has changed: the code may be new, or the cluster restored.
restart @APP@-worker.service
