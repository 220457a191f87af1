/**
 * The document that `GET /report` serves, for tests that read or imitate it. It is declared apart
 * from `lib/api/report-layout.ts`, so that the tests notice if a key of Weave Net 2 changes.
 * Source: spec/weave-net-2/http-api.md 8.
 */
import { toServedReport } from '../../lib/api/report-layout.ts';
import type * as Native from '../../lib/api/status-report.ts';

/** A list that is `null` when empty, as in Weave Net 2. Clients must accept both forms. */
type NullableList<T> = readonly T[] | null;

export interface PeerConnectionReport {
  readonly Name: string;
  readonly NickName: string;
  readonly Address: string;
  readonly Outbound: boolean;
  readonly Established: boolean;
}

interface PeerStatusReport {
  readonly Name: string;
  readonly NickName: string;
  /**
   * A random 64-bit ID that changes whenever the peer's router restarts. It may be too large for a
   * JavaScript number.
   */
  readonly UID: bigint | number;
  readonly ShortID: number;
  readonly Version: bigint | number;
  readonly Connections: NullableList<PeerConnectionReport>;
}

export interface ConnectionStatusReport {
  readonly Address: string;
  readonly Outbound: boolean;
  readonly State: string;
  readonly Info: string;
  /**
   * Attributes of the connection's transport (sleeve or fastdp), including its `name`. Null until a
   * transport has been negotiated.
   */
  readonly Attrs: Readonly<Record<string, string | number | boolean>> | null;
}

interface MacTableEntryReport {
  readonly Mac: string;
  readonly Name: string;
  readonly NickName: string;
  readonly LastSeen: string;
}

interface MeshRouterReport {
  readonly Protocol: string;
  readonly ProtocolMinVersion: number;
  readonly ProtocolMaxVersion: number;
  readonly Encryption: boolean;
  readonly PeerDiscovery: boolean;
  readonly Name: string;
  readonly NickName: string;
  readonly Port: number;
  readonly Peers: NullableList<PeerStatusReport>;
  readonly UnicastRoutes: NullableList<{ readonly Dest: string; readonly Via: string }>;
  readonly BroadcastRoutes: NullableList<{
    readonly Source: string;
    readonly Via: NullableList<string>;
  }>;
  readonly Connections: NullableList<ConnectionStatusReport>;
  readonly TerminationCount: number;
  readonly Targets: NullableList<string>;
  readonly OverlayDiagnostics: Readonly<Record<string, unknown>>;
  readonly TrustedSubnets: NullableList<string>;
  readonly Interface: string;
  readonly CaptureStats: Readonly<Record<string, number>>;
  readonly MACs: NullableList<MacTableEntryReport>;
}

interface IpamRingEntryReport {
  readonly Token: string;
  readonly Size: number;
  readonly Peer: string;
  readonly Nickname: string;
  readonly IsKnownPeer: boolean;
  readonly Version: number;
}

interface IpamStatusReport {
  readonly Paxos: {
    readonly Elector: boolean;
    readonly KnownNodes: number;
    readonly Quorum: number;
  } | null;
  readonly Range: string;
  readonly RangeNumIPs: number;
  readonly ActiveIPs: number;
  readonly DefaultSubnet: string;
  readonly Entries: NullableList<IpamRingEntryReport>;
  readonly PendingClaims: NullableList<{
    readonly Ident: string;
    readonly CIDR: { readonly Addr: string; readonly PrefixLen: number };
  }>;
  readonly PendingAllocates: NullableList<string>;
}

interface DnsEntryReport {
  readonly Hostname: string;
  readonly Origin: string;
  readonly ContainerID: string;
  readonly Address: string;
  readonly Version: number;
  /** Unix time at which the entry was deleted, or 0 if it is live. */
  readonly Tombstone: number;
}

export interface DnsStatusReport {
  readonly Domain: string;
  readonly Upstream: NullableList<string>;
  readonly Address: string;
  readonly TTL: number;
  readonly Entries: NullableList<DnsEntryReport>;
}

/**
 * The reply to `GET /report`. The sections of disabled services are omitted from the JSON, and are
 * nil in Go templates.
 */
export interface ServedReport {
  /** Whether the router has started, as in Weave Net 2. `/readyz` also requires connectivity. */
  readonly Ready: boolean;
  readonly Version: string;
  readonly VersionCheck: {
    readonly Enabled: boolean;
    readonly Success: boolean;
    readonly NewVersion: string;
    readonly NextCheckAt: string;
  };
  readonly Router: MeshRouterReport;
  readonly IPAM?: IpamStatusReport | undefined;
  readonly DNS?: DnsStatusReport | undefined;
  readonly Plugin?:
    | {
        readonly Config: Readonly<Record<string, unknown>>;
        readonly DriverName: string;
        readonly MeshDriverName?: string;
      }
    | undefined;
  readonly WeaveNet?: WeaveNetSection | undefined;
}

/** The fields of a native type that are served under `WeaveNet`. */
type Extras<T, Legacy extends keyof T> = Omit<T, Legacy>;

interface WeaveNetSection
  extends Extras<
    Native.RouterStatusReport,
    | 'isReady'
    | 'version'
    | 'protocolMinVersion'
    | 'protocolMaxVersion'
    | 'encryption'
    | 'discovery'
    | 'localPeer'
    | 'nickname'
    | 'port'
    | 'peers'
    | 'unicastRoutes'
    | 'listBroadcastRoutes'
    | 'connections'
    | 'terminationCount'
    | 'targets'
    | 'diagnostics'
    | 'trustedSubnets'
    | 'interface'
    | 'macs'
    | 'ipam'
    | 'dns'
    | 'plugin'
  > {
  readonly problems: NonNullable<Native.RouterStatusReport['problems']>;
  readonly counters: Readonly<Record<string, number>>;
  readonly apiRejections: Readonly<Record<string, number>>;
  readonly dataPlane: Native.DataPlaneReport | null;
  readonly pid: number;
  readonly connections: readonly (Required<
    Extras<
      Native.ConnectionStatusReport,
      'outbound' | 'state' | 'info' | 'attributes' | 'isFastdpSilent' | 'isPunched' | 'frameLoss'
    >
  > &
    Pick<Native.ConnectionStatusReport, 'isFastdpSilent' | 'isPunched' | 'frameLoss'>)[];
  readonly ipam?: Required<
    Extras<
      Native.IpamStatusReport,
      | 'vote'
      | 'range'
      | 'rangeAddresses'
      | 'activeAddresses'
      | 'defaultSubnet'
      | 'entries'
      | 'pendingClaims'
      | 'pendingAllocates'
    >
  > | null;
  readonly dns?: Required<
    Extras<Native.DnsStatusReport, 'domain' | 'upstreams' | 'address' | 'ttlSeconds' | 'entries'>
  > | null;
}

export const serve = (report: Native.RouterStatusReport): ServedReport =>
  toServedReport(report) as ServedReport;

/** Sums the entries of the ring by peer, starting with the local one, as the allocator does. */
export function listOwners({ IPAM, Router }: ServedReport) {
  const owners = new Map<string, { addresses: number }>();
  const entries = (IPAM?.Entries ?? []).toSorted(
    (a, b) => Number(b.Peer === Router.Name) - Number(a.Peer === Router.Name),
  );
  for (const { Peer: peer, Nickname: nickname, IsKnownPeer: reachable, Size } of entries) {
    const owner = {
      peer,
      nickname,
      reachable,
      addresses: Size + (owners.get(peer)?.addresses ?? 0),
    };
    owners.set(peer, owner);
  }
  return [...owners.values()];
}
