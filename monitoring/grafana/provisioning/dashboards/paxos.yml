# Grafana loads the dashboards from files, and does not save changes made in the browser.
apiVersion: 1
providers:
  - name: paxos
    folder: Paxos
    type: file
    disableDeletion: true
    allowUiUpdates: false
    updateIntervalSeconds: 30
    options:
      path: /srv/grafana/dashboards
  # The inventory's `dashboards`.
  - name: custom
    folder: Custom
    type: file
    allowUiUpdates: false
    updateIntervalSeconds: 30
    options:
      path: /srv/grafana/custom
