/**
 * Converts between the router's report and the document that `GET /report` serves. In that
 * document, the facts that Weave Net 2 also reported keep its capitalised keys and their order, and
 * all others are under `WeaveNet`. The tables here are the only code that knows those keys, and
 * serve both directions. Source: spec/weave-net-2/http-api.md 8.
 */

import { preserveEmptyJsonArrays, toSortedDictionary } from '../core/report-json.ts';
import type {
  ConnectionStatusReport,
  DnsStatusReport,
  IpamStatusReport,
  PluginReport,
  RouterStatusReport,
} from './status-report.ts';

type Item<T> = T extends readonly (infer Element)[] ? Element : T;

/**
 * Maps each key of Weave Net 2 to one of these:
 * - The name of our field.
 * - A tuple for a field that may be null in the document: our name, the layout of the value or of
 *   its elements, and what null means. By default it means an empty list, as in Go.
 * - A function that derives a value which is served, but never read back.
 */
type Layout<T> = Record<
  string,
  | keyof T
  | { [Name in keyof T]: [Name, Layout<Item<NonNullable<T[Name]>>>?, null?] }[keyof T]
  | ((source: T) => unknown)
>;

// biome-ignore lint/suspicious/noExplicitAny: The types of the layouts check the field names.
type Fields = Record<string, any>;

const TOP_LEVEL: Layout<RouterStatusReport> = {
  Ready: 'isReady',
  Version: 'version',
  // The time is the zero value of Go's `time.Time`, which means "never".
  VersionCheck: () => ({
    Enabled: false,
    Success: false,
    NewVersion: '',
    NextCheckAt: '0001-01-01T00:00:00Z',
  }),
};

const CONNECTION: Layout<ConnectionStatusReport> = {
  Address: 'address',
  Outbound: 'outbound',
  State: 'state',
  Info: 'info',
  Attrs: 'attributes',
};

const ROUTER: Layout<RouterStatusReport> = {
  Protocol: () => 'weave',
  ProtocolMinVersion: 'protocolMinVersion',
  ProtocolMaxVersion: 'protocolMaxVersion',
  Encryption: 'encryption',
  PeerDiscovery: 'discovery',
  Name: 'localPeer',
  NickName: 'nickname',
  Port: 'port',
  Peers: [
    'peers',
    {
      Name: 'name',
      NickName: 'nickname',
      UID: 'uid',
      ShortID: 'shortId',
      Version: 'version',
      Connections: [
        'connections',
        {
          Name: 'peer',
          NickName: 'nickname',
          Address: 'address',
          Outbound: 'outbound',
          Established: 'established',
        },
      ],
    },
  ],
  UnicastRoutes: ['unicastRoutes', { Dest: 'dest', Via: 'via' }],
  BroadcastRoutes: (report) =>
    report.listBroadcastRoutes?.().map(({ source, via }) => ({ Source: source, Via: via })),
  Connections: ['connections', CONNECTION],
  TerminationCount: 'terminationCount',
  Targets: ['targets'],
  OverlayDiagnostics: 'diagnostics',
  TrustedSubnets: ['trustedSubnets'],
  Interface: 'interface',
  CaptureStats: ({ dataPlane }) =>
    toSortedDictionary(
      dataPlane
        ? { PacketsReceived: dataPlane.framesCaptured, PacketsInjected: dataPlane.framesInjected }
        : {},
    ),
  MACs: ['macs', { Mac: 'mac', Name: 'peer', NickName: 'nickname', LastSeen: 'lastSeen' }],
};

const IPAM: Layout<IpamStatusReport> = {
  Paxos: ['vote', { Elector: 'elector', KnownNodes: 'knownNodes', Quorum: 'quorum' }, null],
  Range: 'range',
  RangeNumIPs: 'rangeAddresses',
  ActiveIPs: 'activeAddresses',
  DefaultSubnet: 'defaultSubnet',
  Entries: [
    'entries',
    {
      Token: 'token',
      Size: 'size',
      Peer: 'peer',
      Nickname: 'nickname',
      IsKnownPeer: 'known',
      Version: 'version',
    },
  ],
  PendingClaims: [
    'pendingClaims',
    { Ident: 'ident', CIDR: ['cidr', { Addr: 'address', PrefixLen: 'prefixLength' }] },
  ],
  PendingAllocates: ['pendingAllocates'],
};

const DNS: Layout<DnsStatusReport> = {
  Domain: 'domain',
  Upstream: ['upstreams'],
  Address: 'address',
  TTL: 'ttlSeconds',
  Entries: [
    'entries',
    {
      Hostname: 'hostname',
      Origin: 'origin',
      ContainerID: 'containerId',
      Address: 'address',
      Version: 'version',
      Tombstone: 'tombstone',
    },
  ],
};

const PLUGIN: Layout<PluginReport> = {
  Config: ({ socket, meshSocket }) => ({
    Socket: socket,
    MeshSocket: meshSocket,
    Enable: true,
    EnableV2: false,
  }),
  DriverName: 'driverName',
  MeshDriverName: 'meshDriverName',
};

/**
 * Lays out a report as `GET /report` serves it. The sections of disabled services are undefined, so
 * that they are omitted from the JSON, and are nil in Go templates.
 */
export function toServedReport(report: RouterStatusReport): object {
  const { ipam, dns, plugin, listBroadcastRoutes: _, ...rest } = report;
  preserveEmptyJsonArrays(report.trustedSubnets);
  return {
    ...write(report, TOP_LEVEL),
    Router: write(report, ROUTER),
    IPAM: ipam ? write(ipam, IPAM) : undefined,
    DNS: dns ? write(dns, DNS) : undefined,
    Plugin: plugin && write(plugin, PLUGIN),
    WeaveNet: preserveEmptyJsonArrays({
      ...omit(rest, { ...TOP_LEVEL, ...ROUTER }),
      // The entries have the order of `Router.Connections`, and repeat the address for scripts.
      connections: report.connections.map((each) => ({
        address: each.address,
        ...omit(each, CONNECTION),
      })),
      dns: dns && omit(dns, DNS),
      ipam: ipam && omit(ipam, IPAM),
    }),
  };
}

/** Reads the reply to `GET /report`. That of a Weave Net 2 router has no `WeaveNet` section. */
export function fromServedReport({ WeaveNet: extras, ...served }: Fields): RouterStatusReport {
  const mesh = read(served['Router'], ROUTER);
  return {
    ...extras,
    ...read(served, TOP_LEVEL),
    ...mesh,
    connections: mesh['connections'].map((each: Fields, index: number) => ({
      ...extras?.connections?.[index],
      ...each,
    })),
    ipam: served['IPAM'] ? { ...extras?.ipam, ...read(served['IPAM'], IPAM) } : extras?.ipam,
    dns: served['DNS'] ? { ...extras?.dns, ...read(served['DNS'], DNS) } : extras?.dns,
    plugin: served['Plugin'] && read(served['Plugin'], PLUGIN),
  };
}

/**
 * Renames our fields to Weave Net 2's keys. A list within a list is converted only when accessed,
 * because the peers of a large network have a million connections, which are written in slices.
 */
function write(source: Fields, layout: Fields, isInList = false): Fields {
  const result: Fields = {};
  for (const key in layout) {
    const field = layout[key];
    if (Array.isArray(field)) {
      const get = () => convert(source[field[0]], field[1], write);
      if (isInList) Object.defineProperty(result, key, { enumerable: true, get });
      else result[key] = get();
    } else result[key] = typeof field === 'string' ? source[field] : field(source);
  }
  return result;
}

/** Renames Weave Net 2's keys to our fields. */
function read(source: Fields, layout: Fields): Fields {
  const result: Fields = {};
  for (const key in layout) {
    const field = layout[key];
    if (typeof field === 'string') result[field] = source[key];
    else if (Array.isArray(field)) {
      const [name, inner, empty = []] = field;
      result[name] = convert(source[key], inner, read) ?? empty;
    }
  }
  return result;
}

/** Renames the keys of an object, or of each element of a list. */
function convert(value: Fields | null, layout: Fields | undefined, rename: typeof write) {
  if (!value || !layout) return value;
  return Array.isArray(value)
    ? value.map((item) => rename(item, layout, true))
    : rename(value, layout);
}

/** Returns the fields that a layout does not mention. */
function omit(source: object, layout: Fields): Fields {
  const names = Object.values(layout).flat();
  return Object.fromEntries(Object.entries(source).filter(([name]) => !names.includes(name)));
}
