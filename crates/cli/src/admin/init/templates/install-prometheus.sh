
need prometheus
prepare prometheus /etc/trine-prometheus
put /etc/trine-prometheus prometheus.yml alerts.yml nodes.json prometheus.pem
put "$units" trine-prometheus.service
systemctl daemon-reload
restart trine-prometheus.service
