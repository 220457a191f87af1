/** Starts the services that admit, track, name and remove the members of the network. */

import type { NetworkWideOptions } from '../../lib/api/join/join-endpoints.ts';
import { afterDelay } from '../../lib/core/io/deadlines.ts';
import { hasMembers, type MembershipContext } from './context.ts';
import { ExpiryService, findLinkFault } from './expiry-service.ts';
import { HandOverService } from './hand-over-service.ts';
import { confirmOwnNameWhenSynced, renameHost } from './host-naming.ts';
import {
  createHandOverRoute,
  createJoinRoute,
  createJoinTokenRoutes,
  createMemberApiRoutes,
} from './http-routes.ts';
import { JoinAdmission } from './join-admission.ts';
import { JoinListener } from './join-listener.ts';
import { JoinTokenService } from './join-token-service.ts';
import { buildMembersReport, readMemberDirectory } from './member-directory.ts';
import { MembershipMonitor } from './membership-monitor.ts';
import { type RejoiningRouter, RejoinService } from './rejoin-service.ts';
import { RemovalAndRotationService } from './removal-and-rotation-service.ts';
import { isUnderlayLinkUp } from './underlay-link.ts';

export { findForkWarning, findNetworkRejectionReason } from './membership-monitor.ts';
export { type ConfiguredPassword, MembershipStore } from './membership-store.ts';
export { PASSWORD_OUTDATED } from './problems.ts';

const POLL_INTERVAL_MS = 1_000;
/** The changes of this time are compared together, and may be summarised in one event. */
const EVENT_DELAY_MS = 1_000;
const NICKNAME_DELAY_MS = 30_000;
const PASSWORD_FILE_RETRY_MS = 30_000;

/**
 * Starts admitting hosts and tracking the members. Call this before the mesh starts.
 */
export function startMembership(
  context: MembershipContext & { readonly networkOptions: NetworkWideOptions },
): void {
  const { config, env, runner, membershipStore } = context;
  const joinTokens = new JoinTokenService(context);
  const admission = new JoinAdmission(context, joinTokens, context.networkOptions);
  const listener = new JoinListener(context, admission);
  runner.acceptJoinClients(listener.protocol);
  runner.addCounters(() => listener.counters);
  context.register({
    routes: createJoinTokenRoutes(joinTokens, context.authority, context.names?.domain),
  });
  if (!hasMembers(context)) return;

  const changeContext = { ...context, joinTokens };
  const service = new RemovalAndRotationService(changeContext);
  context.register({ routes: [createHandOverRoute(new HandOverService(changeContext))] });
  const monitor = new MembershipMonitor(context);
  const isLinkUp = () => isUnderlayLinkUp([config.bridge, ...config.dockerBridges]);
  env.health.watch(() => findLinkFault(context, isLinkUp));
  const expiry = new ExpiryService(context, isLinkUp);
  const { scheduler, clock } = env;
  scheduler.everyWhile(
    () => expiry.isNeeded,
    POLL_INTERVAL_MS,
    'ephemeral hosts',
    () => expiry.poll(),
  );
  confirmOwnNameWhenSynced(context);
  const addEvents = () => context.events.add(monitor.takeEvents());
  scheduler.follow('the membership events', afterDelay(clock, EVENT_DELAY_MS, addEvents));
  const saveNicknames = () => readMemberDirectory(context);
  scheduler.follow('the saved nicknames', afterDelay(clock, NICKNAME_DELAY_MS, saveNicknames));
  scheduler.everyWhile(
    () => membershipStore.hasFailedWrite,
    PASSWORD_FILE_RETRY_MS,
    'the password file',
    () => membershipStore.updatePasswordFile(),
  );
  context.register({
    routes: createMemberApiRoutes(service, (request) => {
      context.authority.assertAdmin();
      const reply = renameHost(context, request);
      saveNicknames();
      return reply;
    }),
    report: () => ({ members: buildMembersReport(context) }),
  });
}

/** Lets this router join the network with a token while it is running. */
export function startRejoining(context: MembershipContext, router: RejoiningRouter): void {
  const service = new RejoinService(context, router);
  context.env.scheduler.everyWhile(
    () => service.lacksCertificate,
    POLL_INTERVAL_MS,
    'certificate of this host',
    () => service.poll(),
  );
  context.register({ routes: [createJoinRoute(service)] });
}
