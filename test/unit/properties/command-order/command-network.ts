/**
 * An admin's real commands and diagnostics, in a network that has no kernel and no sockets.
 *
 *   home, the admin: db      server: web      cabin: app, and the gateway to the LAN of nas
 */
import type { CommandContext as CliContext } from '../../../../cli/command-interface.ts';
import { arrangeGrants } from '../../../../cli/compose/grants.ts';
import type { ComposeProject } from '../../../../cli/compose/project.ts';
import { HostNameGuard } from '../../../../dns/host-name-guard.ts';
import { DnsNameTable } from '../../../../dns/name-table.ts';
import type { AddressGuardTable } from '../../../../fastdp/address-guard.ts';
import { RuleCommands } from '../../../../features/access/commands/rule-commands.ts';
import { readPublishedPorts, type WithDns } from '../../../../features/access/context.ts';
import { Enforcement } from '../../../../features/access/enforcement.ts';
import type { CommandContext } from '../../../../features/access/explain/known-targets.ts';
import { RuleDiagnostics } from '../../../../features/access/explain/rule-diagnostics.ts';
import { AdminGate } from '../../../../features/access/guards/admin-gate.ts';
import type { GrantService } from '../../../../features/access/guards/grant-service.ts';
import { connectRules } from '../../../../features/access/index.ts';
import { createNameFacts } from '../../../../features/access/names/name-facts.ts';
import { formatAllowRule } from '../../../../features/access/rules/rule.ts';
import { PlacementBook } from '../../../../features/docker/placements/placement-book.ts';
import { listPlacedNames } from '../../../../features/docker/placements/signed-placements.ts';
import { RouteApprovals } from '../../../../features/gateway/lan/route-approvals.ts';
import { listNonClients, type MemberContext } from '../../../../features/publications/context.ts';
import { PublicationCommands } from '../../../../features/publications/publication-commands.ts';
import { PublicationList } from '../../../../features/publications/publication-list.ts';
import { verdictOf } from '../../../../features/publications/verdict.ts';
import type { RouterStatusReport } from '../../../../lib/api/status-report.ts';
import {
  EXTERNAL_ADDRESS_ID,
  HOST_DNS_PSEUDO_CONTAINER_ID,
} from '../../../../lib/core/containers.ts';
import { cidrContains, type Ip, parseCidr } from '../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type { NetworkMembership } from '../../../../mesh/members/network-membership.ts';
import { fake, testContext } from '../../../support/context.ts';
import { IDLE_RECONCILER } from '../../../support/fakes/nftables.ts';
import { hostKeyOf } from '../../../support/members.ts';
import { authorityOf } from '../../../support/policy-authority.ts';
import { createRuleNames, NO_HOLDERS } from '../../../support/rules-context.ts';
import { createMember } from '../order/trust-consumers.ts';

const HOSTS = { home: 1, server: 2, cabin: 3 } as Record<'home' | 'server' | 'cabin', PeerName>;
const DOMAIN = 'weave.local.';
const SUBNET = parseCidr('10.32.0.1/12');
const LAN = '192.168.1.0/24';

/** The address and the host of each name. The service `api.shop` runs only where it is placed. */
export const MACHINES: Record<string, readonly [string, PeerName]> = {
  home: ['10.32.0.1', HOSTS.home],
  server: ['10.32.0.2', HOSTS.server],
  cabin: ['10.32.0.3', HOSTS.cabin],
  db: ['10.32.1.1', HOSTS.home],
  web: ['10.32.1.2', HOSTS.server],
  app: ['10.32.1.3', HOSTS.cabin],
  'api.shop': ['10.32.1.4', HOSTS.server],
  nas: ['192.168.1.9', HOSTS.cabin],
};

const addressOf = (name: string): Ip => (MACHINES[name]?.[0] ?? name) as Ip;
const nicknameOf = (peer: PeerName): string => Object.keys(HOSTS)[peer - 1] as string;

function foundNetwork(): ReturnType<NetworkMembership['state']> {
  const members = createMember(HOSTS.home);
  for (const [label, name] of Object.entries(HOSTS)) {
    const isAdmin = name === HOSTS.home;
    members.admit(
      { name, publicKey: hostKeyOf(name).publicKey },
      { isAdmin, tokenId: null, label },
    );
  }
  return members.state();
}
const FOUNDED = foundNetwork();

// There is no data plane, and mapping its flow table costs each network a full garbage collection.
AdminGate.prototype.guard = () => {};

export class CommandNetwork {
  readonly members = createMember(HOSTS.home, FOUNDED);
  readonly publications: PublicationList;
  readonly enforcement: Enforcement;
  readonly #table = new DnsNameTable(
    HOSTS.home,
    new HostNameGuard(DOMAIN, () => this.members.hostNames),
  );
  readonly #approvals: RouteApprovals;
  readonly #placements: PlacementBook;
  readonly #grants: GrantService;
  readonly #context: WithDns<CommandContext>;
  readonly #ruleCommands: RuleCommands;
  readonly #publicationCommands: PublicationCommands;
  readonly #diagnostics: RuleDiagnostics;
  #guard: AddressGuardTable | null = null;

  constructor() {
    const authority = { ...authorityOf(this.members), nicknameOf };
    const hosts = Object.entries(HOSTS).map(([name, peer]) => ({ peer, address: addressOf(name) }));
    const base = testContext({
      authority,
      members: this.members,
      // Without DNS in its options, the admin only predicts the rules, and installs no tables.
      config: { dns: null, ipam: null },
      names: {
        table: this.#table,
        domain: DOMAIN,
        hosts,
        mainNameOf: () => null,
        server: {
          restrictForwarding() {},
          listening: { addresses: [] },
          redirector: { setGuard() {}, exclusive: [] },
        },
      },
      host: {
        exposedCidrs: () => [SUBNET],
        routes: { exposedCidrs: () => [SUBNET], overlayNetworkOf: () => null },
        attachments: async () => [],
        reconciler: IDLE_RECONCILER,
      },
      hostDeps: {
        ipv6Mapping: new Ipv4ToIpv6Mapping(null),
        netns: { host: { path: '/dev/null/none' } },
      },
      mesh: {
        topology: { self: { name: HOSTS.home, nickname: 'home' } },
        records: { subscribe() {}, publish() {}, publishesRecords: () => true },
        endpoints: { own: [], of: () => [] },
        listPeers: () => hosts.map(({ peer }) => ({ nickname: nicknameOf(peer) })),
        admitsLegacyPeers: () => false,
        canReach: () => true,
        isRemoved: () => false,
      },
      containers: { list: () => [] },
      workloads: { registry: { isAttached: () => false } },
    });
    const approvals = new RouteApprovals(base, authority);
    const { facts } = base;
    this.#approvals = approvals;
    this.publications = new PublicationList({ ...base, authority });
    facts.approvedLans.provide(() => approvals.listLans());
    facts.offeredLans.provide(() => new Map([[HOSTS.cabin, [LAN]]]));
    facts.publications.provide(() => this.publications.listWithAddresses());
    facts.nonClients.provide(() => listNonClients(base));
    facts.placedNames.provide(() => listPlacedNames(this.members));
    const access = fake<WithDns<CommandContext>>({
      ...base,
      authority,
      names: base.names ?? {},
      sleeve: {
        setWorkerGate() {},
        setAddressGuard: (guard) => {
          this.#guard = guard;
        },
      },
    });
    const enforcement = new Enforcement(base);
    const nameFacts = createNameFacts(access, authority);
    // These names are learnt although there are no tables.
    const names = createRuleNames({
      rules: () => enforcement.rules.restricting,
      facts: () => nameFacts,
      holders: () => ({ ...NO_HOLDERS, host: { label: 'home', addresses: [SUBNET.address] } }),
      published: (isLocalOnly) => readPublishedPorts(access, isLocalOnly),
    });
    this.enforcement = Object.assign(enforcement, { names });
    const parts = { ...connectRules(access, authority, enforcement), names: access.names };
    this.#context = parts;
    this.#grants = parts.grants as GrantService;
    this.#ruleCommands = new RuleCommands(parts);
    this.#diagnostics = new RuleDiagnostics(parts);
    this.#publicationCommands = new PublicationCommands(
      fake<MemberContext>({ ...base, authority }),
      this.publications,
      fake({
        askServers: async () => [{ isApplied: false, usedPort: null }],
        askTargets: async () => [verdictOf('connected')],
      }),
    );
    const saved = { loaded: { placements: [] }, registerProvider() {} };
    this.#placements = new PlacementBook(fake({ ...base, saved }));
    for (const name of Object.keys(MACHINES)) if (name !== 'api.shop') this.#start(name);
  }

  /** Runs the words of a `weave` command. `compose HOST` places `api.shop` on that host. */
  async run(line: string): Promise<void> {
    const isRemoval = line.includes(' --remove');
    const action = isRemoval ? 'remove' : 'add';
    const [command, from = '', to = ''] = line.replace(' --remove', '').split(' ');
    try {
      if (command === 'allow') await this.#ruleCommands.change({ from, to, action });
      else if (command === 'publish') await this.#publicationCommands.change({ from, to, action });
      else if (command === 'grant') this.#grants.change(from, [to], !isRemoval);
      else if (command === 'route') this.#approvals[isRemoval ? 'revoke' : 'approve'](from, to);
      else if (isRemoval) this.#placements.sign('shop', []);
      else await this.#place(from);
    } finally {
      this.reconcile();
    }
  }

  /** Does what the reconciler does after a change, apart from the tables. */
  reconcile(): void {
    this.#context.env.scheduler.catchUp();
    this.#grants.guard([]);
    this.enforcement.names.save();
  }

  /** Returns what `weave trace` says. The source may also be an address. */
  allows(from: string, to: string, port: number): boolean | null {
    const reply = this.#diagnostics.explain(addressOf(from), addressOf(to), `${port}`);
    return reply === null || reply.allowed;
  }

  /** Returns what the test of each publication says about its rules, by the server's port. */
  judgePublications(): Record<number, string> {
    const { publications, publishedPortRules } = this.#context.facts;
    return Object.fromEntries(
      publications.value.map(({ server, text, address }) => [
        server.ports.first,
        address === null ? 'no address' : (publishedPortRules.value.get(text)?.access ?? 'open'),
      ]),
    );
  }

  /** Starts the placed service, and returns what users see. */
  observe() {
    const isPlaced = listPlacedNames(this.members).length > 0;
    if (isPlaced) this.#start('api.shop');
    const running = Object.entries(MACHINES).filter(([name]) => isPlaced || name !== 'api.shop');
    const gateways = this.#approvals.listLans().flatMap((lan) => lan.gateways);
    const targets = ['home', 'db', 'app', ...(gateways.includes(HOSTS.cabin) ? ['nas'] : [])];
    return {
      gateways: gateways.sort(),
      names: running.flatMap(([name]) =>
        [...this.#table.lookUp(`${name}.${DOMAIN}`)].length > 0 ? name : [],
      ),
      droppedSources: running.flatMap(([name, [address, host]]) =>
        host !== HOSTS.home &&
        this.#guard?.groups.some(
          ({ cidrs, workers }) =>
            !workers.includes(host) && cidrs.some((cidr) => cidrContains(cidr, address as Ip)),
        )
          ? name
          : [],
      ),
      connections: ['web', 'cabin', 'home', ...(isPlaced ? ['api.shop'] : [])].flatMap((from) =>
        targets.flatMap((to) =>
          [80, 443].map((port) => `${from} -> ${to}:${port} ${this.allows(from, to, port)}`),
        ),
      ),
      publications: this.judgePublications(),
    };
  }

  [Symbol.dispose](): void {
    this.#context.env.scheduler.stop();
  }

  async #place(host: string): Promise<void> {
    this.#placements.sign('shop', [{ host, services: ['api'] }]);
    const project = fake<ComposeProject>({ name: 'shop', networks: {}, services: { api: {} } });
    const hosts = [...this.members.grants.byWorker].map(([peer, grants]) => ({
      ...{ peer: nicknameOf(peer), nickname: nicknameOf(peer), grants },
      role: 'worker' as const,
    }));
    const report = fake<RouterStatusReport>({
      members: { role: 'admin', hosts },
      rules: { rules: this.enforcement.rules.all.map(formatAllowRule) },
    });
    const call = async (_: unknown, request: unknown) => {
      const { subjects } = request as { subjects: string[] };
      return this.#grants.change(host, subjects, true) as never;
    };
    await arrangeGrants(
      project,
      [],
      new Map([[host, ['api']]]),
      report,
      fake<CliContext>({ router: { call } }),
    );
  }

  #start(name: string): void {
    const [data, origin] = MACHINES[name] as [string, PeerName];
    const containerId =
      name in HOSTS ? HOST_DNS_PSEUDO_CONTAINER_ID : name === 'nas' ? EXTERNAL_ADDRESS_ID : name;
    const entry = { hostname: `${name}.${DOMAIN}`, type: 'A', data, origin, containerId } as const;
    this.#table.merge([{ ...entry, version: 1, tombstone: 0 }]);
    this.reconcile();
  }
}
