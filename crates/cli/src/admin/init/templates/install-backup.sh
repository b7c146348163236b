
need trine
prepare trine-backup /etc/trine-backup
put /etc/trine-backup backup.pem backup.env recipients
put "$units" trine-backup.service trine-backup.timer
systemctl daemon-reload
systemctl enable --quiet --now trine-backup.timer
# A mistake should show now, and not in six hours. After a failure, `start` would wait for the next retry.
systemctl restart trine-backup.service || fail_with_log trine-backup.service
echo "there is a new backup in /var/lib/trine-backup"
