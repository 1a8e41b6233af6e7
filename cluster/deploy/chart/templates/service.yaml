apiVersion: v1
kind: Service
metadata: { name: quorate, labels: { app: quorate } }
spec:
  clusterIP: None
  # Nodes must reach each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: { app: quorate }
  ports:
    - { name: grpc, port: 7101 }
    - { name: metrics, port: 9101 }
