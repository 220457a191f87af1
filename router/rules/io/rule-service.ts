/**
 * `weave allow` in the router: shares and stores the rules, has them enforced while there are any,
 * and tells what they mean. A host that can't enforce them says why on a page of the network's book.
 */
import type { ExplainReply } from '../../../api/policies.js';
import { parsePort } from '../../../api/policies.js';
import type { ReportRules, RuleReply, RuleRequest } from '../../../api/rules.js';
import { HOST_IDENT } from '../../../api/workloads.js';
import { fromUtf8, utf8 } from '../../../core/bytes.js';
import { RequestError } from '../../../core/errors.js';
import type { Checks } from '../../../core/io/checks.js';
import { type Ip, parseCidr, toIp } from '../../../core/ip.js';
import { formatPeerName, type PeerName } from '../../../core/peer-name.js';
import { clip, printable } from '../../../core/text.js';
import { SUBJECT } from '../../../mesh/book/page.js';
import type { Mesh } from '../../../mesh/mesh.js';
import { deleteTables } from '../../filter/table-change.js';
import type { StateStore } from '../../state/io/state-store.js';
import { Groups, type Holder } from '../groups.js';
import { type AllowRule, ANY, NOBODY, parseRule, showRule } from '../rule.js';
import { RULE_TABLES } from '../rule-tables.js';
import { rulesIn, SharedRules } from '../shared-rules.js';
import {
  type EnforcerModules,
  type EnforcerOptions,
  type Residents,
  RuleEnforcer,
  selfOf,
} from './rule-enforcer.js';
import { incomingConnections } from './tcp-connections.js';

const MAX_FAULT_CHARS = 300;

export interface RuleServiceOptions extends EnforcerOptions {
  /** Why this host enforces no rules, e.g. `a node of Kubernetes`; null: it does. */
  readonly exemption: string | null;
}

export interface RuleServiceModules extends EnforcerModules {
  readonly store: StateStore;
  readonly checks: Checks;
}

interface Network {
  readonly mesh: Mesh;
  readonly shared: SharedRules;
  /** Their names have arrived, or none are expected. */
  readonly knowsOthers: () => boolean;
}

export class RuleService {
  readonly #options: RuleServiceOptions;
  readonly #modules: RuleServiceModules;
  /** Of other hosts. BOUNDED by the hosts in the topology. */
  readonly #faults = new Map<PeerName, string>();
  #toldFault = '';
  #rules: readonly AllowRule[] = [];
  #network: Network | null = null;
  /** null: not known yet, or the name service is off. */
  #residents: Residents | null = null;
  #enforcer: RuleEnforcer | null = null;
  /** Switching on and off, one after the other. */
  #switching: Promise<void> = Promise.resolve();
  #hasTables = false;
  #isStopped = false;

  constructor(options: RuleServiceOptions, modules: RuleServiceModules) {
    this.#options = options;
    this.#modules = modules;
  }

  /** With the bridge in place, before any frame passes: after a reboot all is closed at first. */
  async start(): Promise<void> {
    const { store, hostModules } = this.#modules;
    const { nft, netns } = hostModules;
    const isOurs = ({ table }: { table: string }): boolean => table === RULE_TABLES[0].name;
    const hadTables = nft.listChains(netns.host).some(isOurs);
    this.#hasTables = hadTables;
    this.#rules = rulesIn(store.state.rules);
    await this.#switch();
    if (hadTables) return;
    this.#enforcer?.enforce();
    await this.#enforcer?.settle();
  }

  /** Before the mesh starts. */
  connect(mesh: Mesh, residents: Residents | null, knowsOthers: () => boolean): void {
    const { store, clock, checks } = this.#modules;
    const { book, topology } = mesh;
    const self = topology.self.name;
    const shared = new SharedRules(store.state.rules, {
      self,
      book,
      rank: () =>
        [...topology.peers.keys()].filter((one) => one < self && book.isAuthor(one)).length,
      wallMs: () => clock.wallMs(),
      onChange: (records) => {
        store.update({ rules: [...records] });
        this.#rules = rulesIn(records);
        this.#switch().catch(() => {});
      },
    });
    book.follow(SUBJECT.ruleFault, {
      decode: (content) => printable(clip(fromUtf8(content), MAX_FAULT_CHARS)),
      onPages: (host, [text]) => (text ? this.#faults.set(host, text) : this.#faults.delete(host)),
    });
    this.#network = { mesh, shared, knowsOthers };
    this.#residents = residents;
    const update = (): void => this.#enforcer?.update(this.#rules, residents);
    if (residents !== null) residents.names.table.onChange = update;
    update();
    checks.every(500, 'rules', () => this.#check());
  }

  /** The tables stay. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#switching.catch(() => {});
    await this.#enforcer?.stop();
    this.#enforcer = null;
  }

  /** The names of a workload are registered: its port opens, as far as rules allow. */
  async admit(id: string): Promise<void> {
    await this.#enforcer?.admit(id);
  }

  async #check(): Promise<void> {
    const { mesh, shared, knowsOthers } = this.#network as Network;
    shared.check(this.#modules.clock.nowMs());
    if (this.#hasTables && this.#enforcer === null) await this.#switch();
    if (knowsOthers()) this.#enforcer?.enforce();
    this.#enforcer?.check();
    const own = this.#enforcer?.fault ?? null;
    this.#modules.complaints.set('rules', own && `rules don't hold in full on this host: ${own}`);
    const fault = this.#rules.length === 0 ? '' : (this.#options.exemption ?? own ?? '');
    if (fault === this.#toldFault) return;
    this.#toldFault = fault;
    mesh.book.write(SUBJECT.ruleFault, 0, utf8(clip(fault, MAX_FAULT_CHARS)));
  }

  #switch(): Promise<void> {
    const { host, hostModules } = this.#modules;
    const { exemption, bridge } = this.#options;
    const work = async (): Promise<void> => {
      if (this.#isStopped) return;
      if (this.#rules.length > 0 && exemption === null) {
        this.#enforcer ??= new RuleEnforcer(this.#options, this.#modules, this.#rules);
        this.#enforcer.update(this.#rules, this.#residents);
        if (!this.#hasTables) this.#enforcer.enforce();
        this.#hasTables = true;
      } else if (this.#hasTables) {
        const last = this.#enforcer;
        this.#enforcer = null;
        await last?.stop();
        await host.filter.apply(deleteTables(RULE_TABLES));
        const filter = { setBridge: bridge, filtersPackets: false };
        if (exemption === null) hostModules.ip.change(hostModules.netns.host, [filter]);
        this.#hasTables = false;
      }
    };
    this.#switching = this.#switching.then(work, work);
    return this.#switching;
  }

  /** @throws {RequestError} */
  async change({ from, to, action }: RuleRequest): Promise<RuleReply> {
    const { store, log } = this.#modules;
    const residents = this.#residents;
    if (residents === null) {
      throw new RequestError('names-off', 'rules need the name service, which is off here', 409);
    }
    const rule = parseRule(from, to, residents.names.domain);
    const before = this.#groups(residents);
    const effect = await this.#effect(rule, before, this.#groups(residents, rule), residents);
    if (action !== 'try') {
      this.#network?.shared.set(rule, action === 'add');
      log.info(action === 'add' ? 'added a rule' : 'removed a rule', { rule: showRule(rule) });
      await Promise.all([this.#switching, store.flush()]);
      await this.#enforcer?.settle();
      await this.#check();
      if (store.fault !== null) {
        const text = `the change holds, but a restart of this router may lose it: ${store.fault}`;
        throw new RequestError('rules-unsaved', text, 503);
      }
    }
    const isUnknown = (end: string): boolean =>
      ![ANY, NOBODY, ...selfOf(this.#modules, residents).labels].includes(end) &&
      !end.includes('/') &&
      (end === rule.to ? before.entriesOf(end).length : before.given(end).size) === 0;
    return {
      ...effect,
      target: rule.to,
      rules: this.#rules.filter((one) => one.to === rule.to).map(showRule),
      unknown: [...new Set([rule.from, rule.to])].filter(isUnknown),
    };
  }

  /** Of a new rule on hosts, and on the connections that end on this one. */
  async #effect(rule: AllowRule, before: Groups, after: Groups, residents: Residents) {
    const { host, hostModules } = this.#modules;
    const self = selfOf(this.#modules, residents);
    const isClosing = (holder: Holder): boolean =>
      before.targetsOf(holder).length === 0 && after.targetsOf(holder).length > 0;
    const cutIn = (path: string | null, holder: Holder, isOverlay: (from: Ip) => boolean) => {
      if (!isClosing(holder)) return [];
      const netns = path === null ? hostModules.netns.host : hostModules.netns.open(path);
      try {
        return incomingConnections(netns)
          .filter(({ from }) => isOverlay(from) && !holder.addresses.includes(from))
          .filter((one) => !after.judge(holder, { ...one, protocol: 'TCP' }).isAllowed)
          .map(({ from, port }) => `${after.nameOf(from)} (port ${port})`);
      } finally {
        if (path !== null) netns.close();
      }
    };
    const isOverlay = (from: Ip): boolean => host.routes.overlayNetworkOf(from) !== null;
    const ofWorkloads = (await host.attachments()).flatMap(({ netnsPath, cidrs }) => {
      const addresses = cidrs.map((cidr) => parseCidr(cidr).address);
      return cutIn(netnsPath, { addresses, labels: [] }, (from) => !/^(127\.|::1$)/.test(from));
    });
    const others = [...residents.names.table.all()]
      .filter(({ containerId, tombstone }) => containerId === HOST_IDENT && tombstone === 0)
      .filter(({ type, origin }) => type === 'A' && origin !== residents.names.table.localPeer)
      .filter(({ data }) => isClosing({ addresses: [data as Ip], labels: [] }))
      .map(({ data }) => ({ name: after.nameOf(data as Ip), isThisHost: false }));
    const own = { name: self.labels[0] ?? rule.to, isThisHost: true };
    return {
      cutOff: [...new Set([...cutIn(null, self, isOverlay), ...ofWorkloads])],
      closedHosts: [...(isClosing(self) ? [own] : []), ...others],
    };
  }

  /**
   * @param from an address, or the peer name of a host; like `to`. @param port as for `parsePort`
   * @returns null: there are no rules. @throws {RequestError}
   */
  explain(from: string, to: string, port: string): ExplainReply | null {
    const residents = this.#residents;
    if (residents === null || this.#rules.length === 0) return null;
    const groups = this.#groups(residents);
    const [source, target] = [from, to].map((end) => this.#addressOf(end, residents)) as [Ip, Ip];
    const { number, protocol } = parsePort(port);
    const attempt = { from: source, protocol, port: number ?? 0 };
    const { rules, allowing, isAllowed } = groups.judge(groups.holderOf(target), attempt);
    const name = groups.nameOf(target);
    const service = `${protocol.toLowerCase()}/${number}`;
    const lines =
      allowing !== undefined
        ? [`allowed by the rule ${showRule(allowing)}`]
        : isAllowed
          ? [`${name} has no rule, and accepts everything`]
          : [`${service} is refused: ${name} accepts only`, ...rules.map(showRule)];
    const unenforced = this.report()?.Unenforced ?? [];
    if (!isAllowed && unenforced.length > 0)
      lines.push(`not enforced on: ${unenforced.join(', ')}`);
    return { allowed: isAllowed, lines };
  }

  #addressOf(end: string, { names }: Residents): Ip {
    const isIt = (origin: PeerName): boolean => formatPeerName(origin) === end;
    const host = [...names.table.all()].find(
      (one) =>
        one.containerId === HOST_IDENT && one.type === 'A' && !one.tombstone && isIt(one.origin),
    );
    const address = toIp(host?.data ?? end);
    if (address !== null) return address;
    throw new RequestError('endpoint-invalid', `${clip(end, 100)} has no name on the overlay`);
  }

  /** @returns null: there are no rules. */
  report(): ReportRules | null {
    if (this.#network === null || this.#rules.length === 0) return null;
    const { book, topology } = this.#network.mesh;
    const unenforced = [...topology.peers].flatMap(([name, { nickname }]) => {
      const told = name === topology.self.name ? this.#toldFault : this.#faults.get(name);
      const fault = book.isAuthor(name) ? told : 'Weave Net 2';
      return fault ? `${nickname} (${fault})` : [];
    });
    return {
      Rules: this.#rules.map(showRule),
      Unenforced: unenforced.sort(),
      Refused: this.#enforcer?.refusals.list(this.#modules.clock.nowMs()) ?? [],
    };
  }

  #groups({ names }: Residents, ...more: AllowRule[]): Groups {
    return new Groups([...this.#rules, ...more], names, this.#modules.hostModules.twins);
  }
}
