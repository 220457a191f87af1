/** The consumers of each type of host record, with generators of conflicting records. */

import type { Arbitrary } from 'fast-check';
import { LocalDnsZone } from '../../../../dns/local-zone.ts';
import type { DnsNameEntry } from '../../../../dns/name-entry.ts';
import { DnsNameRegistry } from '../../../../dns/name-registry.ts';
import { DnsNameReplicator, encodeDnsNameEntries } from '../../../../dns/name-replicator.ts';
import { RuleCommands } from '../../../../features/access/commands/rule-commands.ts';
import { RuleDiagnostics } from '../../../../features/access/explain/rule-diagnostics.ts';
import { listRemovalWarnings } from '../../../../features/access/explain/shared-facts.ts';
import { createNameFacts, type NameFacts } from '../../../../features/access/names/name-facts.ts';
import { NoticeExchange } from '../../../../features/access/names/rule-name-notices.ts';
import { parseRule } from '../../../../features/access/rules/rule.ts';
import { RuleFaultExchange } from '../../../../features/access/rules/rule-faults.ts';
import { accessStateSchema } from '../../../../features/access/state.ts';
import { compileAllowTables } from '../../../../features/access/tables/compile-nft-tables.ts';
import { RttExchange } from '../../../../features/dashboard/rtt-exchange.ts';
import { findConflicts } from '../../../../features/docker/network-conflicts.ts';
import { NetworkDirectory } from '../../../../features/docker/network-directory.ts';
import { encodeNetworkEntries } from '../../../../features/docker/network-entry.ts';
import {
  encodeProjectCopies,
  ProjectDirectory,
} from '../../../../features/docker/placements/project-directory.ts';
import { ExitNodeService } from '../../../../features/gateway/exit-node/exit-service.ts';
import { RouteDirectory } from '../../../../features/gateway/lan/route-directory.ts';
import { EMPTY_RECORD, encodeExitRecord } from '../../../../features/gateway/route-record.ts';
import { gatewayStateSchema } from '../../../../features/gateway/state.ts';
import { ClusterState } from '../../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { parsePod } from '../../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import {
  encodePodPortsRecord,
  PodAddressExchange,
} from '../../../../features/kubernetes/network-policy/pod-address-exchange.ts';
import { encodeMulticastSubscriptions } from '../../../../features/multicast/group-subscriptions.ts';
import { MulticastTable } from '../../../../features/multicast/multicast-table.ts';
import { verdictOf } from '../../../../features/publications/verdict.ts';
import { encodeVerdicts, VerdictBoard } from '../../../../features/publications/verdict-board.ts';
import type { AllowRulesReport } from '../../../../lib/api/allow-and-route-endpoints.ts';
import { ByteWriter, encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { CONTAINER_HEALTH_STATES } from '../../../../lib/core/containers.ts';
import { type Ip, parseCidr } from '../../../../lib/core/ip.ts';
import { readMulticastGroup } from '../../../../lib/core/multicast-group.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { HostEndpoints } from '../../../../mesh/pair/host-endpoints.ts';
import { encodeNatCandidates } from '../../../../mesh/pair/nat-candidates.ts';
import { SessionTable } from '../../../../mesh/peer/session-table.ts';
import { PeerPresenceTracker } from '../../../../mesh/records/peer-presence-tracker.ts';
import { HOST_RECORD_TYPE } from '../../../../mesh/records/signed-record.ts';
import { TopologyVersionLimits } from '../../../../mesh/topology/entry-version-limits.ts';
import { LinkCostTable } from '../../../../mesh/topology/link-costs.ts';
import { RouterInfoExchange } from '../../../../router/peers/router-info-exchange.ts';
import {
  ContainerDirectory,
  encodeContainerSummaries,
  selectReplicas,
} from '../../../../workloads/containers/container-directory.ts';
import { HostDnsNameRegistrar } from '../../../../workloads/names/host-name-registrar.ts';
import { testContext } from '../../../support/context.ts';
import { IDLE_RECONCILER } from '../../../support/fakes/nftables.ts';
import { fc } from '../../../support/fast-check.ts';
import { MemoryState } from '../../../support/policy-authority.ts';
import {
  createRuleNames,
  fakeEnforcement,
  NO_HOLDERS,
  rulesContext,
} from '../../../support/rules-context.ts';
import { type Consumer, PUBLISHERS, type Published, type Replica, SELF } from './replica.ts';

type RecordType = keyof typeof HOST_RECORD_TYPE;

const DOMAIN = 'weave.local.';
const EXTERN = 'weave:extern';
const DB = '10.32.1.1' as Ip;
const PRINTER = '192.168.1.9' as Ip;
const publisher = fc.constantFrom(...PUBLISHERS);
const containerId = (number: number): string => `${number}`.repeat(64);
const json = (value: unknown): Uint8Array => encodeUtf8(JSON.stringify(value));

/** Generates records of one type, with numbers below `count`. Some withdraw an earlier record. */
function recordsOf(
  type: RecordType,
  contentOf: (origin: PeerName) => Arbitrary<Uint8Array>,
  count = 1,
): Arbitrary<Published[]> {
  const record = publisher.chain((origin) =>
    fc.record({
      origin: fc.constant(origin),
      recordType: fc.constant(HOST_RECORD_TYPE[type]),
      number: fc.nat(count - 1),
      content: fc.option(contentOf(origin), { nil: new Uint8Array(0) }),
    }),
  );
  return fc.array(record, { minLength: 3, maxLength: 4 + 3 * count });
}

const combine = (...lists: Arbitrary<Published[]>[]) => fc.tuple(...lists).map((all) => all.flat());

/** Returns the state that a consumer has saved, which is `empty` before its first start. */
function openState<State extends object>(
  disk: { store?: MemoryState<State> },
  empty: State,
): MemoryState<State> {
  disk.store ??= new MemoryState(empty);
  return disk.store;
}

/** Hosts 2 and 3 are admins. */
function authorityOf() {
  const nicknameOf = (host: PeerName): string => `host${host}`;
  const members = {
    isAdmin: true,
    hasAdminCertificate: (host: PeerName) => host < 4,
    list: () => [SELF, ...PUBLISHERS].map((name) => ({ name })),
    hostNames: { nameOf: nicknameOf, labelOf: nicknameOf },
    store: { acceptedKeyOf: () => null },
  };
  return { members, nicknameOf };
}

const entry = (origin: PeerName, name: string, data: string, id = EXTERN): DnsNameEntry => ({
  ...(/^\d/.test(data) ? { type: 'A', data } : { type: 'CNAME', data: `${data}.${DOMAIN}` }),
  ...{ hostname: `${name}.${DOMAIN}`, origin, containerId: id, version: 0, tombstone: 0 },
});

/**
 * No two names with rules are added for one address. Which of them applies is a deliberate
 * first-come choice, so that a later name cannot widen access. The same holds for a source name
 * that passes between a host and a workload.
 */
const nameRecords = recordsOf(
  'names',
  (origin) =>
    fc
      .subarray(
        [
          entry(origin, `host${origin}`, `10.32.${origin}.100`, 'weave:host'),
          entry(origin, 'db', `10.32.${origin}.1`, containerId(1)),
          entry(origin, `app${origin}`, `10.32.${origin}.2`, containerId(2)),
          entry(origin, `api${origin}`, `10.32.${origin}.2`, containerId(2)),
          entry(origin, 'web', `app${origin}`),
          entry(origin, 'web', `api${origin}`),
          entry(origin, 'vm', `10.32.${origin}.3`, `mac:52:54:00:00:00:0${origin}`),
          entry(origin, 'printer', PRINTER),
          entry(origin, `label${origin}`, PRINTER),
          entry(origin, 'nas', `192.168.2.${origin}`),
          entry(origin, 'nas', `192.168.3.${origin}`),
          entry(origin, 'public', DB),
        ],
        { minLength: 3 },
      )
      .chain((entries) => fc.shuffledSubarray(entries, { minLength: entries.length }))
      .map(encodeDnsNameEntries),
  2,
);

const containerRecords = recordsOf('containers', () =>
  fc
    .tuple(fc.constantFrom(1, 2), fc.constantFrom(...CONTAINER_HEALTH_STATES))
    .map(([number, health]) => {
      const replica = { project: 'shop', service: 'cache', number };
      return encodeContainerSummaries([
        { id: containerId(number), name: 'x', replica, health, cidrs: [] },
      ]);
    }),
);

function startNames(replica: Replica) {
  const { records, mesh, env, isPresent } = replica;
  const names = new DnsNameRegistry(
    { localPeer: SELF, domain: DOMAIN },
    { clock: env.clock, isKnownPeer: isPresent, warn: () => {} },
  );
  new DnsNameReplicator(names, records);
  const containers = new ContainerDirectory(
    testContext({ localPeer: SELF, mesh, watchHost: () => {} }),
  );
  return { names, containers };
}

const dns: Consumer = {
  name: 'DNS answers, host names and the container directory',
  records: combine(nameRecords, containerRecords),
  start(replica) {
    const { names, containers } = startNames(replica);
    const zone = new LocalDnsZone(
      { domain: DOMAIN, ttlSeconds: 1 },
      {
        nameTable: names.table,
        overlayNetworks: () => [],
        selectReplicas: (entries) => selectReplicas(entries, containers),
      },
    );
    // The serial of the SOA record counts the changes on this host, so it is left out.
    const resolve = (name: string, type: string) => ({
      ...zone.resolve(name, type),
      authorities: [],
    });
    const hosts = new HostDnsNameRegistrar(SELF, { names } as never);
    return {
      observe: () => ({
        answers: ['db', 'web', 'nas', 'vm'].map((name) => resolve(`${name}.${DOMAIN}`, 'A')),
        reverse: resolve('9.1.168.192.in-addr.arpa.', 'PTR'),
        hosts: hosts.list(),
        containers: containers.list(),
      }),
    };
  },
};

const noticeRecords = recordsOf('ruleNames', (origin) =>
  fc
    .subarray([
      { saved: { name: 'scanner', data: '192.168.1.7', origin: 9, scope: '192.168.1.7' } },
      { former: { name: 'old', address: `10.32.${origin}.9` } },
      { warning: { code: 'former-host', name: 'old', holder: `host${origin}` } },
      { warning: { code: 'vm-renamed', name: 'vm', holder: 'x', requested: 'public' } },
    ])
    .map(json),
);

const RULES = [
  ...['db', 'printer', 'nas', 'vm', 'scanner', 'old', 'typo', 'cache.shop'].map((to) =>
    parseRule('web', to),
  ),
  parseRule('any', 'public'),
];

/** A source's name can match until a later record arrives, after which it has "stopped". */
const withoutSourceHistory = (report: AllowRulesReport | null) => ({
  ...report,
  unmatched: report?.unmatched.map((it) => (it.side === 'source' ? it.rule : it)),
});

const rules: Consumer = {
  name: 'the compiled rules, their report, and the previews of `weave allow` and `weave remove`',
  // No record replaces another, because a host deliberately keeps protecting a name that it has
  // once seen, and remembers where it was.
  records: combine(nameRecords, noticeRecords, containerRecords).map((all) => [
    ...new Map(all.map((it) => [`${it.origin} ${it.recordType} ${it.number}`, it])).values(),
  ]),
  start(replica, disk) {
    const { names, containers } = startNames(replica);
    names.register(`db.${DOMAIN}`, containerId(1), { type: 'A', data: DB });
    const port = { id: containerId(1), index: 7, addresses: [DB], labels: [], isRunning: true };
    const store = openState(disk, accessStateSchema.parse({}));
    const authority = authorityOf();
    const self = replica.mesh.topology.self.name;
    const notices = new NoticeExchange(replica.records, self);
    const ruleNames = createRuleNames({
      store,
      rules: () => RULES,
      facts: () => facts,
      holders: () => ({ ...NO_HOLDERS, workloads: [port] }),
      notices: () => notices.received.value,
    });
    const context = rulesContext({
      ...{ authority, containers, mesh: replica.mesh, env: replica.env, localPeer: self },
      names: { table: names.table, domain: DOMAIN, mainNameOf: () => null },
      enforcement: fakeEnforcement(RULES, ruleNames),
      source: { describeOrigins: () => ({}), diff: () => [] },
    });
    const facts: NameFacts = createNameFacts(context, context.authority);
    const diagnostics = new RuleDiagnostics(context);
    const compile = () =>
      compileAllowTables(ruleNames.enforced, {
        ...{ bridge: 'weave', dns: null, vms: [], routes: [], overlay: [parseCidr('10.0.0.0/8')] },
        ...{ hasBridgeConntrack: true, hasConntrackLabels: true },
        hostIdentity: { addresses: [], labels: [] },
        ports: [{ ...port, kind: 'workload' }],
        hostAddresses: [],
        lanBridgeIndexes: [],
        otherPorts: [],
        formerTargets: ruleNames.formerNames.map(({ address }) => address),
      }).map(({ chains, sets }) => ({
        chains,
        sets: Object.entries(sets).map(([name, { elements }]) => [name, new Set(elements)]),
      }));
    const text = 'web host2\nweb host3\nweb host4\n';
    return {
      check: () => ruleNames.save(),
      observe: () => ({
        tables: compile(),
        report: withoutSourceHistory(diagnostics.report()),
        trace: diagnostics.explain('10.32.4.2', PRINTER, '80'),
        shownAs: ruleNames.predicted.displayName('10.32.2.2' as Ip),
        removals: PUBLISHERS.map((host) =>
          listRemovalWarnings(context)
            .filter(({ ifRemoved }) => ifRemoved.every((hosts) => hosts.includes(host)))
            .flatMap(({ text, unlessRemoved }) => (unlessRemoved === host ? [] : text)),
        ),
      }),
      observeLasting: async () => ({
        typos: diagnostics
          .report()
          ?.unmatched.filter(({ endpoint }) => endpoint === 'typo')
          .map(({ cause }) => cause),
        printer: ruleNames.enforced.targetsOf({ addresses: [PRINTER], labels: [] }),
        preview: (await new RuleCommands(context).applyFile({ text, mode: 'check' }))
          .restrictedHosts,
      }),
    };
  },
};

const routes: Consumer = {
  name: 'gateway selection',
  records: recordsOf('routes', (origin) =>
    fc.subarray(['192.168.1.0/24', '192.168.2.0/24']).chain((networks) =>
      fc.nat(2).map((rank) => {
        const offer = { rank, site: 'a', sameLan: [], isActive: true, nic: null, probeTargets: [] };
        const offers = networks.map((network) => ({ ...offer, network }));
        return json({ ...EMPTY_RECORD, addresses: [`10.32.0.${origin}`], offers });
      }),
    ),
  ),
  start({ mesh, env }, disk) {
    const store = openState(disk, gatewayStateSchema.parse({}));
    const directory = new RouteDirectory(
      testContext({ mesh, env, store, host: { exposures: () => [], exposedCidrs: () => [] } }),
    );
    return {
      check: () => directory.update(),
      // A host deliberately keeps the gateway that it used first, because a switch resets
      // connections. Which gateways it can use must not depend on that.
      observe: () => ({
        offers: directory.listOffers(),
        routes: directory
          .list()
          .map(({ network, gateways, unavailable }) => [
            network,
            new Set(gateways),
            new Set(unavailable),
          ]),
      }),
    };
  },
};

const exitNodes: Consumer = {
  name: 'the list of exit nodes',
  records: recordsOf('exitNode', (origin) =>
    fc.subarray([`10.32.0.${origin}` as Ip]).map(encodeExitRecord),
  ),
  start({ mesh, env }, disk) {
    const service = new ExitNodeService(
      testContext({
        ...{ mesh, env, members: authorityOf().members },
        config: { dbPrefix: '/nonexistent/' },
        store: openState(disk, gatewayStateSchema.parse({})),
        host: { routes: {}, reconciler: IDLE_RECONCILER },
        hostDeps: { nft: { fingerprint: () => '' }, netns: {} },
      }),
      { value: [] },
    );
    return { observe: () => service.report() };
  },
};

const podAddresses: Consumer = {
  name: 'the addresses of pods',
  records: recordsOf('podPorts', (origin) =>
    fc
      .tuple(fc.constantFrom('n2', 'n3'), fc.constantFrom('a', 'b'), fc.nat(2))
      .map(([nodeName, pod, last]) => {
        const ports = [{ pod, addresses: [`10.32.0.${last}` as Ip] }];
        return encodePodPortsRecord({ uid: BigInt(origin), nodeName, ports });
      }),
  ),
  start({ records, env, uidOf }) {
    const cluster = new ClusterState('n1');
    for (const [name, nodeName] of Object.entries({ a: 'n2', b: 'n3' })) {
      const pod = parsePod({
        metadata: { namespace: 'x', name, uid: name },
        spec: { nodeName, containers: [] },
        status: { phase: 'Running', podIPs: [{ ip: '10.32.0.1' }] },
      });
      if (!pod.ok) throw new Error('the pod is invalid');
      cluster.set('pods', pod.value);
    }
    const findPeer = (host: PeerName) => ({ uid: uidOf(host), nickname: `n${host}` });
    const exchange = new PodAddressExchange(
      testContext({ env, localPeer: SELF, mesh: { records, findPeer } }),
      {
        nodeName: 'n1',
        cluster,
        onRemoteReuse: () => {},
      },
    );
    exchange.start();
    return {
      check: () => exchange.check(),
      observe: () => new Map([...cluster.pods].map(([key, pod]) => [key, new Set(pod.addresses)])),
    };
  },
};

const multicast: Consumer = {
  name: 'the multicast table, and what the data plane is told',
  records: recordsOf('groups', (origin) =>
    fc
      .tuple(fc.subarray([1, 2, 3]), fc.constantFrom(BigInt(origin), BigInt(origin), 99n))
      .map(([groups, uid]) => {
        const toGroup = (last: number) => readMulticastGroup(Uint8Array.of(239, 0, 0, last), 0, 4);
        return encodeMulticastSubscriptions({ uid, subscription: new Set(groups.map(toGroup)) });
      }),
  ),
  start({ records, mesh, uidOf }) {
    const hosts = () => mesh.topology.peers.keys();
    const told = new Map<PeerName, unknown>(PUBLISHERS.map((host) => [host, null]));
    const table = new MulticastTable(
      SELF,
      {
        records,
        hosts,
        uidOf: (host) => uidOf(host) || null,
        dataPlane: {
          setGroups: (host, macs) => told.set(host, macs),
          sendMulticastQuery() {},
          setReportDelivery() {},
        },
      },
      0,
    );
    return { check: () => table.handlePeersChanged(), observe: () => [table.status(), told] };
  },
};

const presence: Consumer = {
  name: 'the presence of hosts',
  records: combine(
    recordsOf('host', (origin) =>
      fc.nat(2).map((state) => new ByteWriter().u64be(BigInt(origin)).u8(state).finish()),
    ),
    recordsOf('absent', () =>
      fc
        .tuple(publisher, fc.nat(1), fc.nat(6))
        .map(([host, kind, version]) =>
          new ByteWriter().u48be(host).u8(kind).u48be(version).finish(),
        ),
    ),
    recordsOf('rollCall', () =>
      fc.constantFrom(SELF, ...PUBLISHERS).map((host) => new ByteWriter().u48be(host).finish()),
    ),
  ),
  start({ records, uidOf, env }) {
    const tracker = new PeerPresenceTracker({
      ...{ localPeer: SELF, records, uidOf, nowMs: env.clock.nowMs },
      isRevoked: () => false,
      onChange: () => {},
    });
    return {
      observe: () =>
        PUBLISHERS.map((host) => [tracker.presenceOf(host), tracker.hasLeftPermanently(host)]),
    };
  },
};

const routerInfo: Consumer = {
  name: 'the versions of routers',
  records: recordsOf('facts', () =>
    fc.nat(9).map((minor) =>
      new ByteWriter()
        .u48be(0)
        .bytes(encodeUtf8(`3.${minor}`))
        .finish(),
    ),
  ),
  start({ records, env }) {
    const exchange = new RouterInfoExchange(SELF, '3.0', records, env.clock);
    return { observe: () => exchange.report() };
  },
};

const roundTrips: Consumer = {
  name: 'the RTTs between other hosts',
  records: recordsOf('roundTrips', () => fc.uint8Array({ minLength: 7, maxLength: 7 })),
  start({ records }) {
    const exchange = new RttExchange(records, 0);
    return { observe: () => exchange.report() };
  },
};

const linkCosts: Consumer = {
  name: 'the costs of links',
  records: recordsOf('linkCosts', () =>
    fc
      .tuple(publisher, fc.constantFrom(500, 900))
      .map(([peer, ms]) => new ByteWriter().u48be(peer).u16be(ms).u8(0).u8(0).finish()),
  ),
  start({ records }) {
    const table = new LinkCostTable(SELF, records, () => {});
    return { observe: () => PUBLISHERS.map((a) => PUBLISHERS.map((b) => table.costBetween(a, b))) };
  },
};

const ruleFaults: Consumer = {
  name: 'the hosts that do not enforce rules',
  records: recordsOf('ruleFault', () => fc.constantFrom('nftables', 'no-dns').map(encodeUtf8)),
  start({ mesh }) {
    const exchange = new RuleFaultExchange(testContext({ mesh }).mesh, () => null);
    return { observe: () => exchange.listUnenforcingHosts() };
  },
};

const verdicts: Consumer = {
  name: 'the verdicts on publications',
  records: recordsOf('verdicts', () =>
    fc
      .constantFrom('connected' as const, 'not-listening' as const)
      .map((finding) => encodeVerdicts([['a publication', verdictOf(finding)]])),
  ),
  start({ mesh }) {
    const board = new VerdictBoard(testContext({ mesh }).mesh);
    return { observe: () => PUBLISHERS.map((host) => board.find(host, 'a publication')) };
  },
};

const versionLimits: Consumer = {
  name: 'the limits on topology versions',
  records: recordsOf('versionLimit', () =>
    fc.bigInt(1n, 3n).map((limit) => new ByteWriter().u64be(limit).finish()),
  ),
  start({ records }) {
    const limits = new TopologyVersionLimits({
      localPeer: SELF,
      records,
      hasKey: () => true,
      onLimitChanged: () => {},
    });
    return {
      observe: () =>
        PUBLISHERS.map((host) =>
          [2n, 3n, 4n].map((version) => limits.allowsVersion(host, version)),
        ),
    };
  },
};

const endpoints: Consumer = {
  name: 'the endpoints of hosts',
  records: recordsOf('endpoints', () =>
    fc.nat(3).map((port) => encodeNatCandidates([{ ip: PRINTER, port, isObserved: true }])),
  ),
  start({ records }) {
    let minutes = 0;
    const lists = new HostEndpoints(
      { name: SELF, port: 1 },
      {
        records,
        sessions: new SessionTable(),
        peers: new Map(),
        nowMs: () => 60_000 * minutes++,
        onChange: () => {},
      },
    );
    return { observe: () => PUBLISHERS.map((host) => lists.of(host)) };
  },
};

const networkEntry = (network: string, third: number) => ({
  network,
  kind: 'automatic' as const,
  subnet: parseCidr(`10.48.${third}.0/24`),
  address: `10.48.${third}.1` as Ip,
  containerId: '',
  names: ['db'],
});

const dockerNetworks: Consumer = {
  name: 'the names, addresses and conflicts of Docker networks',
  records: recordsOf('dockerNetworks', () =>
    fc
      .tuple(fc.constantFrom('blog', 'shop', 'wiki'), fc.constantFrom(1, 2))
      .map((entry) => encodeNetworkEntries([networkEntry(...entry)])[0] as Uint8Array),
  ),
  start({ records }) {
    const directory = new NetworkDirectory({
      isGranted: () => true,
      isProtectedName: () => false,
      listDnsNames: () => [],
      localPeer: SELF,
      records,
      listOwnEntries: () => [networkEntry('shop', 1)],
    });
    return {
      observe: () => ({
        conflicts: findConflicts(directory.claims, SELF, () => true),
        db: directory.findByName('shop', 'db'),
        owner: directory.findByAddress('10.48.2.1' as Ip),
      }),
    };
  },
};

const projects: Consumer = {
  name: "the other hosts' copies of a Compose project",
  records: recordsOf('projects', () =>
    fc
      .subarray(['app', 'db'])
      .map((running) => encodeProjectCopies([{ project: 'shop', applied: ['app'], running }])),
  ),
  start({ records }) {
    const directory = new ProjectDirectory(SELF, records);
    return { observe: () => directory.find('shop') };
  },
};

/** A new type of record does not compile until its consumers are listed here. */
export const RECORD_CONSUMERS: Record<RecordType, readonly [Consumer, ...Consumer[]]> = {
  names: [dns, rules],
  groups: [multicast],
  facts: [routerInfo],
  roundTrips: [roundTrips],
  linkCosts: [linkCosts],
  endpoints: [endpoints],
  ruleFault: [ruleFaults],
  routes: [routes],
  exitNode: [exitNodes],
  podPorts: [podAddresses],
  ruleNames: [rules],
  verdicts: [verdicts],
  host: [presence],
  absent: [presence],
  containers: [dns, rules],
  rollCall: [presence],
  dockerNetworks: [dockerNetworks],
  projects: [projects],
  versionLimit: [versionLimits],
};
