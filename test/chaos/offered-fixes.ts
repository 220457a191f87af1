/** Collects the commands that `weave doctor` advises, as an operator who trusts it would. */
import { LANS, subnetOf } from './environment.ts';
import type { StepReference } from './generator.ts';
import {
  type Host,
  isMember,
  isRunning,
  type Model,
  publicAddress,
  reachableFrom,
  runningMembers,
  workloadsOn,
} from './model.ts';
import { OPERATIONS } from './operations.ts';
import { parseJsonOutput, type ReportedProblem } from './problem-codes.ts';
import type { Sandbox } from './sandbox.ts';

export interface OfferedFix {
  readonly host: Host;
  readonly command: string;
  /** Whether the advice is to run the command on all hosts, and not only on `host`. */
  readonly isForAllHosts?: boolean;
}

export interface FixCounts {
  readonly pasted: number;
  /** The commands that were offered, but that an operator could not or would not paste. */
  readonly skipped: number;
}

const QUOTED = /(?<!\w)(['"])(\S.*?)\1(?!\w)/g;
/** The programs that exist on the lab's hosts, and change nothing outside them. */
const IN_LAB = /^(sudo )?(weaver?|ip|bridge|ss|nft|ip6?tables\S*|ufw|sysctl -w net\S*|rm) /;
/** A word in upper case that is not a keyword of iptables. */
const PLACEHOLDER = /[ =/][A-Z][A-Z\d_]{3,}\b(?<!INPUT|OUTPUT|FORWARD|ACCEPT|DOCKER|ESTABLISHED)/;
/** Commands that are useless without their arguments, or without a second command. */
const INCOMPLETE = /^weave (join-token(?! list)|(remove|rename|connect|attach)$)/;
const READ_ONLY = [
  /^weave (status|doctor|ps|report|ping|trace|ipam check|join-token list|(allow|route|publish)$)/,
  /^(ss |nft list|ip (-\S+ )*(route get|\w+$))/,
];
/** Commands that discard something, but let no more traffic through. */
const DESTRUCTIVE = [
  /^weave (remove|rmpeer|reset|forget|stop|detach|rename|password)/,
  /^(weave (publish --remove|route (remove|revoke))|rm )/,
];
/** The modelled operator never loses a host permanently, mistypes an address or changes plans. */
const CONDITION = /\b(if|unless|choose)\b|(^|[;.] )to \w/i;
const NEEDS_ADMIN =
  /^weave (allow .|grant|publish .|route (approve|revoke)|remove|rmpeer|rename|password)/;

export const isReadOnly = ({ command }: OfferedFix): boolean =>
  READ_ONLY.some((pattern) => pattern.test(command));

/** Returns the host on which to run a command, given the clause that quotes it. */
function chooseHost(model: Model, reader: Host, about: string, clause: string, command: string) {
  const findIn = (text: string, hosts: readonly Host[]): Host | undefined => {
    const words = text.split(/[^\w.-]+/).map((word) => word.replace(/\.(example\.com)?$/, ''));
    return hosts.find((host) => [host.name, publicAddress(host)].some((id) => words.includes(id)));
  };
  if (NEEDS_ADMIN.test(command) || /on an admin/.test(clause))
    return reachableFrom(model, reader).find(({ role }) => role === 'admin') ?? reader;
  const others = model.hosts.filter((host) => host !== reader);
  const isRemote = /\bthere\b|on (that|its|the other) host/.test(clause);
  const mentioned = findIn(/\bon (host\S*)/.exec(clause)?.[1] ?? '', model.hosts);
  return mentioned ?? (isRemote ? findIn(about, others) : undefined) ?? reader;
}

/** Returns the commands in a problem's advice, and whether the operator pastes each. */
export function readAdvice(
  model: Model,
  reader: Host,
  { subject, message, fix }: ReportedProblem,
): (OfferedFix & { readonly isPasted: boolean })[] {
  if (fix?.command) {
    return [{ host: reader, command: fix.command, isPasted: IN_LAB.test(fix.command) }];
  }
  const advice = fix?.text.replace(/^weave [^'"]*$/, "'$&'") ?? '';
  return [message, advice].flatMap((text) =>
    [...text.matchAll(QUOTED)].flatMap(({ 2: quoted = '', index }) => {
      const before = text.slice(0, index);
      // A message may also just mention a command.
      if (!quoted.includes(' ') || (text === message && !/(run|with) $/.test(before))) return [];
      const command = quoted.replace(/^sudo /, '');
      const clause = `${before.split(/[;.] /).at(-1)}${text.slice(index).split(/[;.] /)[0]}`;
      const host = chooseHost(model, reader, `${subject} ${message}`, clause, command);
      const isPasted =
        host.isPowered &&
        // Launching a host that has left would found another network.
        (isMember(host) || isRunning(host)) &&
        IN_LAB.test(command) &&
        !PLACEHOLDER.test(command) &&
        !INCOMPLETE.test(command) &&
        !clause.includes('and the printed command') &&
        !(DESTRUCTIVE.some((pattern) => pattern.test(command)) && CONDITION.test(before));
      return { host, command, isPasted, isForAllHosts: /on (all|every|each) host/.test(clause) };
    }),
  );
}

/** Splits a grant of several names, because each step of the model grants one. */
export function splitGrant<Fix extends OfferedFix>(fix: Fix): Fix[] {
  const [, prefix, names] = /^(weave grant [^-\s]\S*) (.+)$/.exec(fix.command) ?? [];
  return names?.split(' ').map((name) => ({ ...fix, command: `${prefix} ${name}` })) ?? [fix];
}

export type StepName = Pick<StepReference, 'operation' | 'title'>;

const named = (operation: string, title: string): StepName => ({ operation, title });

/**
 * Returns the step of the model that has the same effect as a fix, or null if the fix should have
 * no effect on the model.
 */
async function findEquivalent(
  sandbox: Sandbox,
  model: Model,
  { host, command }: OfferedFix,
): Promise<StepName | null> {
  const { id } = host;
  if (command === 'weave launch' && !isRunning(host)) return named('launch', id);
  if (command.startsWith('weave launch --take-over')) return named('upgrade', id);
  if (command.startsWith('weave reset') && host.role === 'removed') return named('reset', id);
  if (command === 'weave route add default') return named('offer-exit', id);
  if (command === 'weave route use none') return named('use-no-exit', id);
  const exit = model.hosts.find(({ name }) => command === `weave route use ${name}`);
  if (exit !== undefined) return named('use-exit', `${id} through ${exit.id}`);
  const [, grantee, name] = /^weave grant (\S+) (\S+)$/.exec(command) ?? [];
  const worker = model.hosts.find((other) => other.name === grantee);
  if (worker !== undefined) return named('grant', `${name} to ${worker.id} by ${id}`);
  // This rule admits the clients of a published port.
  const opening = /^weave allow (any \S+)$/.exec(command)?.[1];
  if (opening !== undefined) return named('allow', `${opening} by ${id}`);
  for (const lan of LANS) {
    if (command === `weave route remove ${subnetOf(lan)}`)
      return named('withdraw-lan', `${lan} on ${id}`);
    if (command === `weave route accept ${subnetOf(lan)}` && host.declinedLans.includes(lan))
      return named('accept-or-decline', `accept ${lan} on ${id}`);
  }
  for (const workload of workloadsOn(model, host).filter(({ isPortDown }) => isPortDown)) {
    const { output: port } = await sandbox.run(`port_of ${id} ${workload.id}`);
    if (command.endsWith(` ${port} up`)) return named('set-port-up', workload.id);
  }
  return null;
}

/**
 * Returns the steps that start, and stop again, each absent workload that the fixes mention. A
 * removed rule opens nothing until its target returns.
 */
export function listReturns(model: Model, fixes: readonly OfferedFix[]): [StepName, StepName][] {
  const words = new Set(fixes.flatMap(({ command }) => command.split(/[ :]/)));
  return [...words].flatMap((name): [StepName, StepName][] => {
    const owners = model.workloads.filter(({ names }) => names.includes(name));
    if (owners.some((owner) => owner.isRunning)) return [];
    if (owners[0]) return [[named('start-vm', owners[0].id), named('stop-vm', owners[0].id)]];
    const attach = OPERATIONS['attach']?.(model).find(
      ({ title, outcome }) => title.includes(` as ${name} on `) && outcome === 'succeeds',
    );
    if (attach === undefined) return [];
    const [id = ''] = attach.title.split(' ');
    return [[named('attach', attach.title), named('delete-workload', id)]];
  });
}

const keyOf = ({ host, command }: OfferedFix): string => `${host.id} ${command}`;

/** The fixes of one scenario. Each command is pasted at most once on each host. */
export class FixCollector {
  readonly #sandbox: Sandbox;
  readonly #model: Model;
  readonly #offered = new Set<string>();
  readonly #pasted = new Set<string>();
  /**
   * The fixes on offer that end one of the model's faults. They wait for the step that would do the
   * same, because otherwise no fault would last for longer than a step.
   */
  postponed: { readonly fix: OfferedFix; readonly step: StepName }[] = [];

  constructor(sandbox: Sandbox, model: Model) {
    this.#sandbox = sandbox;
    this.#model = model;
  }

  get counts(): FixCounts {
    return { pasted: this.#pasted.size, skipped: this.#offered.size - this.#pasted.size };
  }

  /**
   * Runs doctor on each host whose status is not OK, and on one more host in turn. Returns the new
   * fixes that are to be pasted now.
   */
  async collect(turn: number): Promise<OfferedFix[]> {
    const model = this.#model;
    const hosts = model.hosts.filter((host) => host.isPowered && host.role !== null);
    const advice = await Promise.all(
      hosts.map(async (host, index) => {
        const problems = await this.#listProblems(host, index === turn % hosts.length);
        return problems.flatMap((problem) => readAdvice(model, host, problem)).flatMap(splitGrant);
      }),
    );
    for (const fix of advice.flat()) this.#offered.add(keyOf(fix));
    const fresh = advice.flat().filter((fix) => fix.isPasted && !this.#pasted.has(keyOf(fix)));
    const due: OfferedFix[] = [];
    this.postponed = [];
    for (const fix of new Map(fresh.map((each) => [keyOf(each), each])).values()) {
      const step = await findEquivalent(this.#sandbox, model, fix);
      if (step === null) due.push(fix);
      else this.postponed.push({ fix, step });
    }
    return due;
  }

  /** Returns the line of shell that pastes a fix, and counts it. The fix may be refused. */
  paste(fix: OfferedFix): string {
    const hosts = fix.isForAllHosts ? runningMembers(this.#model) : [fix.host];
    for (const host of hosts) {
      this.#offered.add(keyOf({ ...fix, host }));
      this.#pasted.add(keyOf({ ...fix, host }));
    }
    // The operator also confirms whatever the command asks.
    const command = fix.command.replace(/^weave allow (?!--(export|check))/, '$&--yes ');
    const quoted = `'${command.replaceAll("'", "'\\''")}'`;
    return `${hosts.map(({ id }) => `on ${id} ${quoted} || true`).join('; ')} # advised by doctor`;
  }

  async #listProblems({ id }: Host, isInTurn: boolean): Promise<ReportedProblem[]> {
    if (!isInTurn) {
      const { output } = await this.#sandbox.query(id, 'status', { isTerminal: true });
      if (output.startsWith('OK:')) return [];
    }
    const { output } = await this.#sandbox.query(id, 'doctor --output=json');
    return (parseJsonOutput(output) as { problems: ReportedProblem[] }).problems;
  }
}
