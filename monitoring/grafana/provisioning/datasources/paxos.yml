# The default data source. Each dashboard has a variable to select another one.
apiVersion: 1
datasources:
  - name: Prometheus
    uid: paxos-prometheus
    type: prometheus
    access: proxy
    url: http://127.0.0.1:9090
    isDefault: true
    editable: false
    jsonData:
      timeInterval: 5s
  # The same server, for jobs that are scraped once a minute. Their rates need a longer window.
  - name: Prometheus (1m)
    uid: paxos-prometheus-1m
    type: prometheus
    access: proxy
    url: http://127.0.0.1:9090
    editable: false
    jsonData:
      timeInterval: 1m
