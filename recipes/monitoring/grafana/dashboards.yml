# The dashboards that Grafana loads when it starts.
apiVersion: 1
providers:
  - name: astromesh
    type: file
    options: {path: /etc/astromesh-dashboards}
