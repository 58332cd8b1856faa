apiVersion: v1
kind: Pod
metadata: {name: first, namespace: kube-system}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - {name: pause, image: "${PAUSE_IMAGE}"}
