apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
clusterDomain: cluster.local
resolvConf: ''
volumePluginDir: /var/lib/volume-plugins
failSwapOn: false
oomScoreAdj: 0
# Refresh mounted Secrets sooner than after a minute.
syncFrequency: 10s
# Only the test's network can reach the kubelet.
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
# Other programs share the disk and the memory.
evictionHard: { memory.available: 0% }
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
