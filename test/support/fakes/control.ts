/** A router without mesh and host: answers the API from plain values and records what was asked. */

import type { JoinTokenReply, JoinTokenRequest } from '../../../api/join-token-request.js';
import type { ChangeMembersReply } from '../../../api/members.js';
import type { PacketQuestion, PacketRefusal, PacketVerdict } from '../../../api/packet-filter.js';
import type { PingReply, PingTarget } from '../../../api/ping.js';
import type { Report } from '../../../api/report.js';
import type { AttachmentView, ExposureView } from '../../../api/workloads.js';
import { cniRoutes } from '../../../cni/routes.js';
import { errorText } from '../../../core/errors.js';
import type { Route } from '../../../core/io/route-helpers.js';
import { formatCidr } from '../../../core/ip.js';
import { parseTargetAddress } from '../../../core/target-address.js';
import { dashboardRoutes, type RecordedHistory } from '../../../dashboard/routes.js';
import { hostRoutes } from '../../../host/http-routes.js';
import { lanGatewayRoutes } from '../../../host/lan-gateway/routes.js';
import type { RemovalOptions } from '../../../ipam/interfaces.js';
import { allowRoutes } from '../../../policy/allow/routes.js';
import { parseRule, showRule } from '../../../policy/allow/rule.js';
import { type PolicyControl, policyRoutes } from '../../../policy/network-policy/routes.js';
import type {
  Control,
  MembersControl,
  RemovedPeer,
} from '../../../router/http/control-interface.js';
import { controlRoutes, endpointCalled } from '../../../router/http/routes.js';
import type { ProbeResult } from '../../../router/report/readiness.js';
import { parseAddressArguments } from '../../../workloads/addresses/address-arguments.js';
import type { AttachOptions, CallOptions } from '../../../workloads/attach-control.js';
import type { NamesControl } from '../../../workloads/names/names-control.js';
import { workloadRoutes } from '../../../workloads/routes.js';
import type { FakeIpam } from './ipam.js';

export function emptyReport(): Report {
  return {
    Ready: true,
    Version: 'unreleased',
    VersionCheck: {
      Enabled: false,
      Success: false,
      NewVersion: '',
      NextCheckAt: '0001-01-01T00:00:00Z',
    },
    Router: {
      Protocol: 'weave',
      ProtocolMinVersion: 1,
      ProtocolMaxVersion: 2,
      Encryption: false,
      PeerDiscovery: true,
      Name: '82:00:00:00:00:01',
      NickName: 'host1',
      Port: 6783,
      Peers: [
        {
          Name: '82:00:00:00:00:01',
          NickName: 'host1',
          UID: 9856658877133865692n,
          ShortID: 524,
          Version: 0n,
          Connections: [],
        },
      ],
      UnicastRoutes: [],
      BroadcastRoutes: [],
      Connections: [],
      TerminationCount: 0,
      Targets: [],
      OverlayDiagnostics: {},
      TrustedSubnets: [],
      Interface: 'vethwe-tap (via TAP)',
      CaptureStats: {},
      MACs: [],
    },
    IPAM: undefined,
    DNS: undefined,
  };
}

/** @returns the line for a bad target, null for a good one. */
function parseTarget(text: string): string | null {
  try {
    parseTargetAddress(text);
    return null;
  } catch (error) {
    return errorText(error);
  }
}

/** Checked as the router does; what it would choose is always the same. */
function addressesOf(words: readonly string[], chosen: string): readonly string[] {
  return parseAddressArguments(words).map((argument) =>
    argument.kind === 'exact' ? formatCidr(argument.cidr) : chosen,
  );
}

const CONTAINER_ID = /^[0-9a-f]{64}$/;

export class FakeControl implements Control {
  readonly reporter = this;
  readonly peers = this;
  readonly attachments = this;
  isReady = true;
  base: Report = emptyReport();
  targets: string[] = [];
  exposed = new Map<string, ExposureView>();
  attached: AttachmentView[] = [];
  /** Calls without an effect of their own here, and options worth a look. */
  calls: string[] = [];
  /** null: the allocator is off. */
  ipam: FakeIpam | null = null;
  /** What `attach` waits for before it answers. */
  hold: Promise<void> = Promise.resolve();
  /** Thrown by the next attach, detach or expose. */
  failure: Error | null = null;

  /** Who was removed, by each request. */
  readonly removed: (readonly string[])[] = [];
  readonly broughtBack: string[] = [];
  membersReply: ChangeMembersReply = { members: 2, awaited: [], addresses: 0, faults: [] };
  readonly members: MembersControl = {
    change: async ({ remove, back }) => {
      this.removed.push(remove);
      this.broughtBack.push(...back);
      return this.membersReply;
    },
    isMember: () => true,
    isLeftOut: () => false,
    password: () => 'sesame',
    knows: (password) => password === 'sesame',
  };

  names: NamesControl | null = null;
  policies: (PolicyControl & NonNullable<Control['policies']>) | null = null;
  readonly rules: Parameters<typeof allowRoutes>[0] = {
    change: async ({ from, to, action }) => {
      this.calls.push(`${action} ${showRule(parseRule(from, to))}`);
      return { target: to, rules: [], unknown: [], cutOff: [], closedHosts: [] };
    },
    explain: () => null,
  };
  readonly lans: Parameters<typeof lanGatewayRoutes>[0] = {
    change: async () => {},
    list: () => [],
  };

  readonly recorder: RecordedHistory = {
    events: [],
    history: { hosts: {}, roundTrips: {} },
  };
  healthy: ProbeResult = { ok: true, text: 'ok' };
  readonly health = {
    ready: async (): Promise<ProbeResult> => this.healthy,
    serves: (): ProbeResult => this.healthy,
    live: (): ProbeResult => this.healthy,
  };

  readonly cni: Parameters<typeof cniRoutes>[0] = {
    run: async (request) => {
      this.calls.push(`cni ${request.command} ${request.containerId}`);
      return { result: null };
    },
  };

  /** The real routes of all listeners, backed by this fake. */
  routes(): Route[] {
    return [
      ...controlRoutes(this),
      ...workloadRoutes(this),
      ...allowRoutes(this.rules),
      ...hostRoutes(this),
      ...lanGatewayRoutes(this.lans),
      ...(this.policies === null
        ? []
        : policyRoutes(this.policies, (name) => endpointCalled(name, this))),
      ...cniRoutes(this.cni),
      ...dashboardRoutes(
        {
          report: () => this.reporter.report(),
          readiness: () => this.reporter.health.ready(),
          attachments: () => this.attachments.list(),
        },
        this.recorder,
      ),
    ];
  }

  async removePeer(peer: string, options: RemovalOptions): Promise<RemovedPeer> {
    const addresses = (await this.ipam?.runner.takeOver(peer, options)) ?? 0;
    return { addresses, wasCalled: peer === 'neighbour' };
  }

  async leave(): Promise<void> {
    await this.ipam?.runner.leave();
  }

  /** Of packets whose port is a key; others pass. */
  readonly refused = new Map<number, PacketRefusal>();

  async askPacketFilter(packets: readonly PacketQuestion[]): Promise<PacketVerdict[]> {
    return packets.map(({ toPort }) => ({
      refusal: this.refused.get(toPort) ?? null,
      source: null,
    }));
  }

  joinToken({ seconds, uses }: JoinTokenRequest): JoinTokenReply {
    this.calls.push(`join-token ${seconds} ${uses}`);
    return { token: 'weave-TOKEN', expires: '2026-01-02T00:00:00.000Z', port: 6783 };
  }

  ready(): boolean {
    return this.isReady;
  }

  async report(): Promise<Report> {
    return { ...this.base, Router: { ...this.base.Router, Targets: this.targets } };
  }

  async metrics(): Promise<string> {
    return 'weave_ready 1\n';
  }

  publicMetrics(): Promise<string> {
    return this.metrics();
  }

  async connect(peers: readonly string[], replace: boolean): Promise<readonly string[]> {
    const faults = peers.flatMap((peer) => parseTarget(peer) ?? []);
    const good = peers.filter((peer) => parseTarget(peer) === null);
    this.targets = [...new Set([...(replace ? [] : this.targets), ...good])];
    return faults;
  }

  async forget(peers: readonly string[]): Promise<readonly string[]> {
    const before = this.targets;
    this.targets = before.filter((target) => !peers.includes(target));
    return peers.filter((peer) => !before.includes(peer));
  }

  /** Answers, by peer and size or by address; nobody else answers. */
  pings = new Map<string, PingReply>();

  async ping(target: PingTarget): Promise<PingReply> {
    const key = 'peer' in target ? `${target.peer} ${target.packetBytes}` : target.address;
    this.calls.push(`ping ${key}`);
    return this.pings.get(key) ?? { milliseconds: null, mac: null, peer: null };
  }

  async attach(target: string, addresses: readonly string[], options: AttachOptions & CallOptions) {
    this.#fail();
    const cidrs = addressesOf(addresses, '10.32.0.1/12');
    const { multicastRoute, names = [] } = options;
    const named = names?.length === 0 ? '' : ` names=${names?.join() ?? 'none'}`;
    this.calls.push(`attach ${target} ${addresses} multicast=${multicastRoute}${named}`);
    const container = CONTAINER_ID.test(target) ? { id: target, name: 'shop' } : null;
    this.attached.push({ target, container, mac: '1e:d2:e0:e3:0c:b6', cidrs });
    await this.hold;
    return cidrs;
  }

  /** Targets that got one. */
  gateways: string[] = [];
  gatewayFault: string | null = null;

  async leadOut(target: string) {
    this.gateways.push(target);
    return this.gatewayFault;
  }

  async detach(target: string, addresses: readonly string[]) {
    this.#fail();
    addressesOf(addresses, '');
    this.attached = this.attached.filter((one) => one.target !== target);
    return addresses.length === 0 ? ['10.32.0.1/12'] : addresses;
  }

  async list() {
    return this.attached;
  }

  async expose(addresses: readonly string[], { masquerade }: { readonly masquerade: boolean }) {
    this.#fail();
    const cidrs = addressesOf(addresses, '10.32.0.2/12');
    for (const cidr of cidrs) this.exposed.set(cidr, { cidr, masquerade });
    return cidrs;
  }

  async hide(addresses: readonly string[]) {
    addressesOf(addresses, '');
    const cidrs = addresses.length === 0 ? [...this.exposed.keys()] : addresses;
    for (const cidr of cidrs) this.exposed.delete(cidr);
    return { addresses: cidrs };
  }

  async exposures() {
    return [...this.exposed.values()];
  }

  async reset() {
    this.calls.push('reset');
    return '/var/lib/weave/weave';
  }

  stop() {
    this.calls.push('stop');
  }

  handOver() {
    this.calls.push('hand-over');
  }

  #fail(): void {
    const failure = this.failure;
    this.failure = null;
    if (failure !== null) throw failure;
  }
}
