/** Defines a step of the chaos test, and chooses the hosts on which one can run. */
import { type Host, isAdmin, isWhole, type Model, members, runningMembers } from './model.ts';

export interface Step {
  /** Tells this step from the operation's other steps, so that it can be replayed. */
  readonly title: string;
  /** Lines of shell that use the functions of lab.sh. */
  readonly commands: readonly string[];
  /** The expected result of the last command. All others must succeed. */
  readonly outcome?: 'succeeds' | 'is-refused' | 'may-fail';
  /** The host that runs the last command, if that may fail promptly by naming an absent host. */
  readonly mayNeedAbsentOwner?: string;
  /** Updates the model if the last command succeeded. */
  readonly apply?: () => void;
}

/**
 * Returns the command that repeats a step's last `weave` command with JSON output, or null if the
 * manual does not promise that this changes nothing.
 */
export function repeatCommandOf({ commands, outcome = 'succeeds' }: Step): string | null {
  const last = commands.findLast((command) => !/^(renew_leases|test )/.test(command)) ?? '';
  const isExempt = /password rotate|--take-over|--replace|detach app/.test(last);
  const match = /^(on \w+ "(?:[^"]*\| )?weave) ([^"]*")$/.exec(last);
  return match && !isExempt && outcome === 'succeeds'
    ? `${match[1]} --output json ${match[2]}`
    : null;
}

export type Operation = (model: Model) => Step[];

export const on = ({ id }: Host, command: string): string => `on ${id} "${command}"`;

/** The running members that can save a change. */
export const usableHosts = (model: Model): Host[] =>
  runningMembers(model).filter(({ isDiskFull }) => !isDiskFull);

/** The members, if all of them are up and can save a change. The manual promises less otherwise. */
export const hostsIfHealthy = (model: Model): Host[] =>
  isWhole(model) && members(model).every(({ isDiskFull }) => !isDiskFull) ? members(model) : [];

/** Calls `steps` for each host and an admin that it can reach, if the network is healthy. */
export function withAdmin(model: Model, hosts: Host[], steps: (host: Host, admin: Host) => Step[]) {
  const admins = hostsIfHealthy(model).filter(isAdmin);
  return hosts.flatMap((host) => admins.flatMap((admin) => steps(host, admin)));
}
