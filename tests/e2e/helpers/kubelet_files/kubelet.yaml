apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
clusterDNS: [10.232.0.1]
clusterDomain: cluster.local
resolvConf: ""
# Only the test can reach this network.
authentication:
  anonymous: {enabled: true}
  webhook: {enabled: false}
authorization: {mode: AlwaysAllow}

# The kubelet must leave the machine's cgroups, limits and files alone.
cgroupsPerQOS: false
enforceNodeAllocatable: []
makeIPTablesUtilChains: false
maxOpenFiles: OPEN_FILES
oomScoreAdj: 0
volumePluginDir: /run/volume-plugins

# The state of the machine must not cost a node its pods or its images.
evictionHard: {memory.available: 1Mi}
failSwapOn: false
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
