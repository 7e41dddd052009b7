# docs/server/kubernetes.md has examples. Every Secret that is named here must exist in the release's namespace.

image:
  # Required. No image is published, so build packaging/Dockerfile and push it to your registry.
  repository: ""
  # Defaults to the chart's appVersion. It can end in a digest, as in `0.3.0@sha256:...`.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The name of the resources. Defaults to the release's name, followed by `-folio` unless it contains that.
fullnameOverride: ""

# Set one of the two keys, `settings.authenticationProviders`, or `allowUnauthenticated`.
auth:
  # The Secret with the key of HMAC tokens.
  tokenSecretKey:
    name: ""
    key: secret.key
  # The Secret with the public key of RSA or ECDSA tokens. Other than RS256, also set `settings.tokenPublicAlg`.
  tokenPublicKey:
    name: ""
    key: public.key
  superUserRoles: [admin]
  # Lets every pod that reaches the server read and delete all messages.
  allowUnauthenticated: false

tls:
  # A Secret with tls.crt and tls.key. It replaces the ports 6650 and 8080 with 6651 and 8443.
  secretName: ""
  # The key in that Secret of the authority that brokers and Prometheus trust. If empty, they trust the system's.
  caKey: ca.crt

# The volume of a single server. Kubernetes does not let an upgrade change `size` or `storageClass`.
persistence:
  size: 20Gi
  # If empty, the default class.
  storageClass: ""
  # A PersistentVolumeClaim to use instead of a new one.
  existingClaim: ""

# Several brokers on your bucket and etcd, instead of one server with a volume.
cluster:
  enabled: false
  replicas: 3
  # s3://BUCKET/PREFIX
  storageUrl: ""
  etcdEndpoints: []
  # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  credentialsSecretName: ""
  # How long a terminating broker keeps serving, so that load balancers stop sending it clients first.
  shutdownDelaySeconds: 5

# Settings by their names in docs/server/settings.md, such as `clusterName: eu`. Values are passed on literally.
settings: {}
# Settings whose values are in Secrets, such as `etcdPassword: {name: etcd, key: password}`.
secretSettings: {}
# The names of Secrets to mount at /etc/folio/secrets/NAME, for settings that name files.
secretMounts: []
logLevel: warn

# Runs idle pods instead of servers, with the same volumes and settings, for `folio inspect` and `folio repair`.
maintenance: false

# The memory limit is required, because the server takes 3/4 of it as its budget. The request defaults to the limit.
resources:
  requests:
    cpu: 250m
  limits:
    memory: 2Gi

# How long a server may take to recover its store before Kubernetes restarts it.
startupTimeoutSeconds: 1800
terminationGracePeriodSeconds: 90

# The Service for clients inside Kubernetes.
service:
  annotations: {}
# The DNS domain of Kubernetes.
clusterDomain: cluster.local

# A Service for clients outside Kubernetes. In a cluster, it turns on `clusterRelayEnabled`.
externalService:
  enabled: false
  # Or NodePort.
  type: LoadBalancer
  # Also exposes the port of the admin API, the console and WebSockets.
  exposeHttp: false
  # Confirms that `auth.allowUnauthenticated` is meant for this Service too.
  allowUnauthenticated: false
  annotations: {}
  loadBalancerClass: ""
  loadBalancerSourceRanges: []

# Needs the Prometheus Operator.
podMonitor:
  enabled: false
  # The labels by which your Prometheus selects pod monitors.
  labels: {}
  # The Secret with a superuser's token.
  token:
    name: ""
    key: token
  # Further fields of the operator's PodMetricsEndpoint, such as `metricRelabelings` or `basicAuth`.
  endpoint:
    interval: 30s

# The alerts of files/alerts.yaml. Needs the pod monitor.
prometheusRule:
  enabled: false
  # The labels by which your Prometheus selects rules.
  labels: {}
  # Labels to add to each alert, for routing.
  alertLabels: {}
  # The names of alerts to leave out.
  disabledAlerts: []
  # The age of a backlog above which FolioBacklogOld fires.
  backlogAgeSeconds: 3600

# A ConfigMap with files/dashboard.json, for the sidecar of Grafana's chart.
dashboard:
  enabled: false
  labels:
    grafana_dashboard: "1"
  annotations: {}

serviceAccount:
  # An account to use instead of a new one.
  existingName: ""
  annotations: {}

# The rest goes into the pod as it is, and has Kubernetes' syntax.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10000
  runAsGroup: 10000
  fsGroup: 10000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
podLabels: {}
podAnnotations: {}
priorityClassName: ""
nodeSelector: {}
affinity: {}
tolerations: []
# If empty, Kubernetes' defaults prefer different nodes and zones for the brokers.
topologySpreadConstraints: []
# Kubernetes expands $(POD_NAME) and $(POD_IP) in these.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
