apiVersion: apps/v1
kind: StatefulSet
metadata: {name: probe}
spec:
  serviceName: members
  selector:
    matchLabels: {app: probe}
  template:
    metadata:
      labels: {app: probe}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 2000}
      containers:
        - name: probe
          image: kube.test/probe:1
          args: [serve]
          ports: [{containerPort: 8080, hostPort: 5000}]
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
---
apiVersion: v1
kind: Pod
metadata:
  name: unready
  labels: {app: unready}
spec:
  hostname: unready
  subdomain: early
  containers:
    - name: probe
      image: kube.test/probe:1
      args: [serve]
      readinessProbe:
        tcpSocket: {port: 1}
---
apiVersion: v1
kind: Service
metadata: {name: early}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: unready}
---
apiVersion: v1
kind: Service
metadata: {name: members}
spec:
  clusterIP: None
  selector: {app: probe}
---
apiVersion: v1
kind: Service
metadata: {name: probe}
spec:
  type: NodePort
  clusterIP: 10.96.0.80
  selector: {app: probe}
  ports: [{port: 80, targetPort: 8080, nodePort: 30080}]
