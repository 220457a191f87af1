/** The purpose of every HTTP route, by heading. `npm run docs` compares the keys with the code. */
export const ROUTE_PURPOSES: Readonly<Record<string, Readonly<Record<string, string>>>> = {
  'Status and monitoring': {
    'GET /status': 'Summarises the router as text. The status is 503 until the router is ready.',
    'GET /status/targets': 'Lists the addresses that this host dials, as text.',
    'GET /status/connections': 'Lists the connections of this host, as text.',
    'GET /status/peers': 'Lists all peers and their connections, as text.',
    'GET /status/members': 'Lists the members of the network, as text.',
    'GET /status/multicast': 'Lists the multicast groups, as text.',
    'GET /status/dns': 'Lists the DNS records, as text.',
    'GET /status/ipam': 'Shows how the allocation range is divided among the hosts, as text.',
    'GET /report':
      'Returns the full report with `Accept: application/json`. Otherwise, renders the template in `format`.',
    'GET /metrics':
      'Returns the [metrics](metrics.md). The policy-metrics listener returns only those of network policies.',
    'GET /readyz':
      'Responds with 200 if this host is ready to carry traffic, or with 503 and the reason.',
    'GET /livez': 'Responds with 200 if the router is working, or with 503 and the reason.',
    'GET /overview': 'Returns the view of the network that `weave top` and the dashboard show.',
    'GET /history': 'Returns the link statistics of the last hour.',
    'GET /': 'Returns the dashboard.',
    'GET /page/app.js': "Returns the dashboard's script.",
    'GET /page/style.css': "Returns the dashboard's style sheet.",
  },
  Diagnostics: {
    'GET /endpoint': 'Resolves an address, or the name of a host, pod or other workload.',
    'GET /ping': 'Sends one probe to a neighbour or to an overlay address.',
    'GET /liveness':
      'Waits until every host has replied or is known to be unreachable, and optionally checks delivery.',
    'GET /survey': 'Asks the other hosts about themselves, and lists those that do not answer.',
    'POST /packet-filter': "Sends probe packets through this host's firewall.",
    'POST /vms/check': 'Probes the bridge ports of VMs.',
  },
  Router: {
    'POST /settings': 'Describes the settings and the membership of the running router.',
    'POST /stop': 'Stops the router. Workloads keep their interfaces and addresses.',
    'POST /hand-over':
      'Stops the router so that a new process can replace it. With `linger=true`, asks it to keep forwarding meanwhile.',
    'POST /reset':
      "Removes the bridge, the workloads' interfaces and the firewall rules. Call `/stop` afterwards.",
  },
  'Hosts and membership': {
    'POST /connect': 'Adds addresses to dial, or replaces them.',
    'POST /forget': 'Stops dialling addresses.',
    'POST /join-token': 'Issues a join token.',
    'GET /join-token': 'Lists the tokens that this router has issued, without their secrets.',
    'POST /join-token/revoke': 'Revokes a join token.',
    'POST /join': 'Makes this host join a network with a token.',
    'POST /join/hand-over': 'Makes the issuer of the hand-over token that this host used a worker.',
    'POST /members': 'Removes hosts from the network, or rotates its password.',
    'POST /members/rename': 'Renames a host.',
    'DELETE /peer': 'Makes this host leave the network and hand over its address ranges.',
    'DELETE /peer/:name': 'Takes over the address ranges of a host that is permanently gone.',
  },
  Workloads: {
    'POST /attach':
      'Attaches a container or network namespace. Waits until an address is available.',
    'POST /detach': 'Detaches a workload, or removes some of its addresses.',
    'GET /attachments': 'Lists the workloads of this host.',
    'POST /expose': 'Gives this host overlay addresses.',
    'POST /hide': 'Removes overlay addresses from this host.',
    'GET /exposures': 'Lists the overlay addresses of this host.',
    'POST /expose/:ip/:length': 'Gives this host one overlay address, as in Weave Net 2.',
    'DELETE /expose/:ip/:length': 'Removes one overlay address from this host.',
    'POST /cni': 'Runs a CNI command for the plugin. CNI errors are returned in the body.',
  },
  Addresses: {
    'GET /ip': 'Lists the addresses that this host has allocated.',
    'POST /ip/:id':
      'Allocates an address in the default subnet to the owner `id`. With `check-alive=true`, the owner must be a running container.',
    'POST /ip/:id/:ip/:length':
      'Allocates an address in the given subnet. Also takes `check-alive`.',
    'PUT /ip/:id/:ip/:length':
      'Claims the given address. Also takes `check-alive` and `noErrorOnUnknown`.',
    'GET /ip/:id': "Returns an owner's addresses.",
    'GET /ip/:id/:ip/:length': "Returns an owner's addresses in the given subnet.",
    'DELETE /ip/:id': "Frees all of an owner's addresses.",
    'DELETE /ip/:id/:ip': 'Frees one address.',
    'GET /ring':
      'Waits until the allocation range has been divided among the hosts, as `weave prime` does.',
    'GET /ipinfo/defaultsubnet': 'Returns the default subnet.',
    'GET /ipinfo/tracker': 'Returns `no-masq-local` if that option is in effect, or an empty line.',
    'GET /ipam/check': "Lists the allocator's pending requests and problems.",
  },
  Names: {
    'GET /name': 'Lists all DNS records. Requires `Accept: application/json`.',
    'PUT /name/:container/:ip': 'Adds an address record.',
    'PUT /name/:container': 'Adds the record given by `type` and `data`.',
    'DELETE /name/:container/:ip': "Removes a container's records for one address.",
    'DELETE /name/:container': "Removes a container's records that match the parameters.",
    'DELETE /name': "Removes this host's records that match the parameters.",
    'GET /domain': 'Returns the DNS domain.',
    'GET /dns-address': "Returns the DNS server's address.",
    'GET /dns-address-port': "Returns the DNS server's address and port.",
  },
  'Rules and routes': {
    'POST /rules': 'Adds or removes an access rule.',
    'POST /publications': "Publishes a host's port on a server and tests it, or removes that.",
    'POST /publications/check': 'Tests published ports with a real connection.',
    'POST /placements': "Signs a Compose project's placement, or applies it on this host.",
    'POST /grants': 'Grants names and Docker networks to a worker, or withdraws them.',
    'GET /rules/file': 'Returns the access rules as a rule file.',
    'POST /rules/file': 'Makes the access rules equal to a rule file, or compares them with it.',
    'GET /rules/explain': 'Explains whether the access rules allow a connection.',
    'POST /rules/probe':
      'Sends each local target a packet that no rule allows, and reports what the kernel does.',
    'GET /rules/confirmations':
      'Waits up to 5 s for the other hosts to apply the changes made on this host, and lists those that have not.',
    'GET /routes': 'Lists the advertised routes to other networks.',
    'POST /routes': 'Adds, removes, approves, revokes, accepts or declines a route.',
    'GET /routes/check': 'Checks and pings each route to a remote LAN.',
    'POST /exit-node': "Chooses this host's exit node.",
    'GET /exit-node/check': 'Checks the route to the exit node, and its DNS server.',
  },
  'Network policies': {
    'GET /npc': 'Returns the status of network policies as text.',
    'GET /npc/report': 'Returns the status of network policies as JSON.',
    'GET /npc/explain': 'Explains whether the network policies allow a connection.',
  },
};
