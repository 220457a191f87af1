/** Asks before a command deletes the state of a network's only admin. */
import { isOnlyAdmin } from '../../lib/health/only-admin.ts';
import { BACKUP_COMMAND } from '../backup-command.ts';
import { CliCommandError, type CommandContext, EXIT_CODES } from '../command-interface.ts';
import { fetchRunningSettings } from './launch.ts';

/**
 * Returns if this host is not the only admin of other hosts, or if the user agrees to lose that.
 * @throws {CliCommandError} With the exit code `unconfirmed` otherwise.
 */
export async function confirmAdminLoss(isRunning: boolean, context: CommandContext): Promise<void> {
  const { host, printNote } = context;
  if (!(isRunning ? await isRunningAsOnlyAdmin(context) : host.hasStateOfOnlyAdmin())) return;
  printNote(
    `This host is the only admin. Without it, the other hosts can no longer change or extend their network, and this host's routes and published ports end. First add an admin with 'weave join-token --admin', or back this host up:\n\n    ${BACKUP_COMMAND}\n`,
  );
  const answer = await host.confirm("Delete this host's state anyway?").catch((error: unknown) => {
    // The user has pressed Ctrl+D.
    if (error instanceof CliCommandError) return false;
    throw error;
  });
  if (answer === true) return;
  const hint = answer === null ? '; add --yes to confirm without a terminal' : '';
  throw new CliCommandError(`nothing was changed${hint}`, EXIT_CODES.unconfirmed);
}

async function isRunningAsOnlyAdmin(context: CommandContext): Promise<boolean> {
  const { members, localPeer } = await context.router.report();
  if (members?.role !== 'admin') return false;
  // A Weave Net 2 host has the password too.
  if (members.legacyPeers.length > 0) return false;
  const others = members.hosts.filter(({ peer }) => peer !== localPeer);
  if (!isOnlyAdmin(members.role, others)) return false;
  // A Kubernetes cluster keeps the password in its Secret.
  return (await fetchRunningSettings(context)).options['kubernetes'] !== 'true';
}
