# For kubectl: two web servers behind a Service, which only the endpoint "office" of kubernetes.yaml may use.
# `deploy/lab.sh kubernetes` builds the image and applies this file.
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 2
  selector:
    matchLabels: { app: web }
  template:
    metadata:
      labels: { app: web }
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: localhost/busybox:lab
          imagePullPolicy: Never
          command: [sh, -c, "hostname >/www/index.html && exec httpd -f -p 8080 -h /www"]
          ports: [{ name: http, containerPort: 8080 }]
          readinessProbe:
            httpGet: { port: http }
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  selector: { app: web }
  ipFamilyPolicy: RequireDualStack
  clusterIP: 10.96.0.80
  clusterIPs: [10.96.0.80, "fd00:96::80"]
  ports: [{ port: 80, targetPort: http }]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: office-only
spec:
  podSelector:
    matchLabels: { app: web }
  ingress:
    - from:
        - ipBlock: { cidr: 10.50.0.11/32 }
        - ipBlock: { cidr: "fd00:50::11/128" }
      ports: [{ port: http }]
