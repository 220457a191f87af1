/**
 * `weave allow` in the router: shares and stores the rules, has them enforced while there are any,
 * and tells what they mean. A host that can't enforce them says why on a page of the network's
 * book.
 */

import type { ExplainReply } from '../../api/policies.js';
import { parsePort } from '../../api/policies.js';
import type { ReportRules, RuleReply, RuleRequest } from '../../api/rules.js';
import { HOST_IDENT } from '../../api/workloads.js';
import { fromUtf8, utf8 } from '../../core/bytes.js';
import { RequestError } from '../../core/errors.js';
import { type Ip, parseCidr, toIp } from '../../core/ip.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import type { StoredState } from '../../core/stored-state.js';
import { clip, printable } from '../../core/text.js';
import { isLive, type NameEntry } from '../../dns/name-entry.js';
import { deleteTables } from '../../host/firewall/table-change.js';
import { SUBJECT } from '../../mesh/book/page.js';
import type { Mesh } from '../../mesh/mesh.js';
import { Groups, type Holder } from './name-groups.js';
import { type AllowRule, isName, parseRule, showRule } from './rule.js';
import {
  type EnforcerDeps,
  type EnforcerOptions,
  type Residents,
  RuleEnforcer,
  selfOf,
} from './rule-enforcer.js';
import { RULE_TABLES } from './rule-tables.js';
import { type RuleRecord, rulesIn, SharedRules } from './shared-rules.js';
import type { AllowRulesState } from './state.js';
import { incomingConnections } from './tcp-connections.js';

const MAX_TEXT_CHARS = 300;

export interface RuleServiceOptions extends EnforcerOptions {
  /** Why this host enforces no rules, e.g. `a node of Kubernetes`; null: it does. */
  readonly exemption: string | null;
}

export interface RuleServiceDeps extends EnforcerDeps {
  readonly store: StoredState<AllowRulesState>;
}

interface Network {
  readonly mesh: Mesh;
  readonly shared: SharedRules;
  /** Their names have arrived, or none are expected. */
  readonly knowsOthers: () => boolean;
}

export class RuleService {
  readonly #options: RuleServiceOptions;
  readonly #deps: RuleServiceDeps;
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

  constructor(options: RuleServiceOptions, deps: RuleServiceDeps) {
    this.#options = options;
    this.#deps = deps;
  }

  /** With the bridge in place, before any frame passes: after a reboot all is closed at first. */
  async start(): Promise<void> {
    const { store, hostModules } = this.#deps;
    const { nft, netns } = hostModules;
    const isOurs = ({ table }: { table: string }): boolean => table === RULE_TABLES[0].name;
    this.#hasTables = nft.listChains(netns.host).some(isOurs);
    const isFresh = !this.#hasTables;
    this.#rules = rulesIn(store.state.rules);
    await this.#switch();
    if (isFresh) await this.#enforcer?.settle();
  }

  /** Before the mesh starts. */
  connect(mesh: Mesh, residents: Residents | null, knowsOthers: () => boolean): void {
    const { store } = this.#deps;
    const { clock, scheduler } = this.#deps.env;
    const { book, topology } = mesh;
    const self = topology.self.name;
    const shared = new SharedRules(store.state.rules, {
      self,
      book,
      rank: () =>
        [...topology.peers.keys()].filter((one) => one < self && book.isAuthor(one)).length,
      wallMs: () => clock.wallMs(),
      onChange: (records) => this.#take(records),
    });
    book.follow(SUBJECT.ruleFault, {
      decode: (content) => printable(clip(fromUtf8(content), MAX_TEXT_CHARS)),
      onPages: (host, [text]) => (text ? this.#faults.set(host, text) : this.#faults.delete(host)),
    });
    this.#network = { mesh, shared, knowsOthers };
    this.#residents = residents;
    const update = (): void => this.#enforcer?.update(this.#rules, residents);
    if (residents !== null) {
      residents.names.table.onChange = update;
      residents.names.onNamed = (id) => this.admit(id);
    }
    update();
    scheduler.every(500, 'rules', () => this.#check());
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

  #take(records: readonly RuleRecord[]): void {
    const { store } = this.#deps;
    const { log } = this.#deps.env;
    store.update({ rules: [...records] });
    const before = new Set(this.#rules.map(showRule));
    this.#rules = rulesIn(records);
    const added = this.#rules.map(showRule).filter((text) => !before.delete(text));
    const [plus, minus] = [added, [...before]].map((all) => clip(all.join(', '), MAX_TEXT_CHARS));
    if (plus || minus) log.info('the rules have changed', { added: plus, removed: minus });
    // The next check tries again.
    this.#switch().catch(() => {});
  }

  /** Also if this version can read none of them. */
  get #hasRules(): boolean {
    return this.#rules.length > 0 || (this.#network?.shared.fault ?? null) !== null;
  }

  async #check(): Promise<void> {
    const { mesh, shared, knowsOthers } = this.#network as Network;
    shared.check(this.#deps.env.clock.nowMs());
    if (this.#enforcer === null) await this.#switch();
    if (knowsOthers()) this.#enforcer?.enforce();
    this.#enforcer?.check();
    const own = this.#enforcer?.fault ?? shared.fault;
    this.#deps.env.health.set('rules', own && `rules don't hold in full on this host: ${own}`);
    const fault = this.#hasRules ? (this.#options.exemption ?? own ?? '') : '';
    if (fault === this.#toldFault) return;
    this.#toldFault = fault;
    mesh.book.write(SUBJECT.ruleFault, 0, utf8(clip(fault, MAX_TEXT_CHARS)));
  }

  #switch(): Promise<void> {
    const { host, hostModules } = this.#deps;
    const { exemption, bridge } = this.#options;
    const work = async (): Promise<void> => {
      if (this.#isStopped) return;
      if (this.#rules.length > 0 && exemption === null) {
        this.#enforcer ??= new RuleEnforcer(this.#options, this.#deps, this.#rules);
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
  async change({ from, to, action, isDryRun = false }: RuleRequest): Promise<RuleReply> {
    const { store } = this.#deps;
    const residents = this.#residents;
    if (residents === null) {
      throw new RequestError('names-off', 'rules need the name service, which is off here', 409);
    }
    const rule = parseRule(from, to, residents.names.domain);
    const others = this.#rules.filter((one) => showRule(one) !== showRule(rule));
    const before = this.#groups(residents);
    const after = this.#groups(residents, action === 'add' ? [...others, rule] : others);
    // A first rule takes something away, and so does the removal of any but the last.
    const isNarrowed = (holder: Holder): boolean =>
      after.targetsOf(holder).length > 0 &&
      (action === 'add'
        ? before.targetsOf(holder).length === 0
        : before.targetsOf(holder).includes(rule.to));
    const effect = await this.#effect(isNarrowed, after, residents);
    if (!isDryRun) {
      this.#network?.shared.set(rule, action === 'add');
      await Promise.all([this.#switching, store.flush()]);
      await this.#enforcer?.settle();
      await this.#check();
      if (store.fault !== null) {
        const text = `the change holds, but a restart of this router may lose it: ${store.fault}`;
        throw new RequestError('rules-unsaved', text, 503);
      }
    }
    const isOwn = selfOf(this.#deps, residents).labels.includes(rule.to);
    const unknown = [
      ...(before.given(rule.from).size > 0 ? [] : [rule.from]),
      ...(isOwn || before.entriesOf(rule.to).length > 0 ? [] : [rule.to]),
    ];
    return {
      ...effect,
      target: rule.to,
      rules: this.#rules.filter((one) => one.to === rule.to).map(showRule),
      unknown: [...new Set(unknown)].filter(isName),
    };
  }

  /** Of a change on hosts, and on the connections that end on this one. */
  async #effect(isNarrowed: (holder: Holder) => boolean, after: Groups, residents: Residents) {
    const { host, hostModules } = this.#deps;
    const { table } = residents.names;
    const self = selfOf(this.#deps, residents);
    const cutIn = (path: string | null, holder: Holder): string[] =>
      (isNarrowed(holder) ? incomingConnections(path, hostModules.netns) : [])
        .filter(({ from, to }) => from !== to)
        // Those over the host's own networks, or a container's, aren't judged.
        .filter(({ from, to }) =>
          path === null
            ? host.routes.overlayNetworkOf(from) !== null
            : holder.addresses.includes(to),
        )
        .filter((one) => !after.judge(holder, { ...one, protocol: 'TCP' }).isAllowed)
        .map(({ from, port }) => `${after.nameOf(from)} (port ${port})`);
    const ofWorkloads = (await host.attachments()).flatMap(({ netnsPath, cidrs }) =>
      cutIn(netnsPath, { addresses: cidrs.map((cidr) => parseCidr(cidr).address), labels: [] }),
    );
    const others = hostsIn(residents)
      .filter(({ origin }) => origin !== table.localPeer)
      .filter(({ data }) => isNarrowed({ addresses: [data as Ip], labels: [] }))
      .map(({ data }) => ({ name: after.nameOf(data as Ip), isThisHost: false }));
    const own = isNarrowed(self) ? [{ name: residents.nickname(), isThisHost: true }] : [];
    return {
      cutOff: [...new Set([...cutIn(null, self), ...ofWorkloads])],
      closedHosts: [...own, ...others],
    };
  }

  /**
   * @param from an address, or the peer name of a host; like `to`. @param port as for `parsePort`
   * @returns null: there are no rules. @throws {RequestError}
   */
  explain(from: string, to: string, port: string): ExplainReply | null {
    const residents = this.#residents;
    if (residents === null || !this.#hasRules) return null;
    // A rule that this version can't read may open the target, or close it.
    const fault = this.#network?.shared.fault ?? null;
    if (fault !== null) return { allowed: null, lines: [`unknown: ${fault}`] };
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

  #addressOf(end: string, residents: Residents): Ip {
    const host = hostsIn(residents).find(({ origin }) => formatPeerName(origin) === end);
    const address = toIp(host?.data ?? end);
    if (address !== null) return address;
    throw new RequestError('endpoint-invalid', `${clip(end, 100)} has no name on the overlay`);
  }

  /** @returns null: there are no rules. */
  report(): ReportRules | null {
    if (this.#network === null || !this.#hasRules) return null;
    const { book, topology } = this.#network.mesh;
    const unenforced = [...topology.peers].flatMap(([name, { nickname }]) => {
      const told = name === topology.self.name ? this.#toldFault : this.#faults.get(name);
      const fault = book.isAuthor(name) ? told : 'Weave Net 2';
      return fault ? `${nickname} (${fault})` : [];
    });
    return {
      Rules: this.#rules.map(showRule),
      Unenforced: unenforced.sort(),
      Refused: this.#enforcer?.refusals.list(this.#deps.env.clock.nowMs()) ?? [],
    };
  }

  #groups({ names }: Residents, rules = this.#rules): Groups {
    return new Groups(rules, names, this.#deps.hostModules.twins);
  }
}

const hostsIn = ({ names }: Residents): NameEntry[] =>
  [...names.table.all()].filter(
    (entry) => entry.containerId === HOST_IDENT && entry.type === 'A' && isLive(entry),
  );
