/** The steps that come before the router changes the host or replaces a running router. */

import { assertNoSavedRules, findCutConnections } from '../features/access/index.ts';
import { listPodNamesBySandboxId } from '../features/kubernetes/index.ts';
import type { HostContext } from '../host/context.ts';
import { addHostNetwork, readBridgeMac } from '../host/index.ts';
import { removeStateFiles } from '../lib/api/io/state-files.ts';
import { OwnedFact } from '../lib/core/facts.ts';
import { isUnprivilegedRelay } from '../lib/core/io/router-requirements.ts';
import { formatMac, type Mac } from '../lib/core/mac.ts';
import { formatPeerName, type PeerName } from '../lib/core/peer-name.ts';
import { type HandshakeProbeOptions, probeHandshake } from '../mesh/io/handshake-probe.ts';
import { checkRangeOverlap, createContainerEngines } from '../workloads/index.ts';
import type { RouterContext } from './context.ts';
import { adoptJoinedPeerName, assertNoPeerNameConflict } from './peers/change-identity.ts';
import { choosePeerName } from './peers/choose-peer-name.ts';
import {
  buildHandshakeFeatures,
  chooseMinProtocolVersion,
  formatHandshakeSettings,
  shouldReuseStoredPeers,
} from './peers/mesh-settings.ts';
import { readSystemIds } from './peers/system-ids.ts';
import { findDamagedStateFiles, recordDeletedState } from './state/check-state-files.ts';
import { formatResetCommand } from './state/format-reset-command.ts';
import { checkLegacyDatabase } from './state/legacy/check-database-after-import.ts';
import { findLegacyDatabase, importLegacyDatabase } from './state/legacy/import-database.ts';
import type { RouterTakeOver, TakeOverChecks } from './upgrade/take-over.ts';

const RETRY_MS = 5_000;

/**
 * Locks and loads the stored state, and arranges for it to be saved on shutdown. On the first
 * start, any Weave Net 2 database is imported.
 *
 * With `--take-over`, the old router process still holds the lock and may change the state. The
 * caller must then load the state again after `takeOver.finish()`.
 * @param isReset Returns whether `weave reset` has run. If so, the state files are deleted on
 *   shutdown.
 */
export async function lockAndLoadState(
  { config, env, store, membershipStore, hasPassword, scope, linger }: RouterContext,
  takeOver: RouterTakeOver,
  isReset: () => boolean,
): Promise<void> {
  const { dbPrefix, name, ipam } = config;
  // Shutdown steps run in reverse order, so the lock is released after all state has been written.
  // The next router process therefore sees complete files.
  scope.add('state lock', async () => {
    // A lingering process outlives its lock, so make sure that no late callback writes the state.
    if (linger.isHandingOver) await Promise.all([store.close(), membershipStore.close()]);
    await linger.run(() => takeOver.releaseLock());
  });
  scope.add('state removal after reset', () => {
    // Failures are ignored here, because the `weave reset` command checks for remaining files after
    // the router has exited.
    if (isReset()) removeStateFiles(dbPrefix);
  });
  scope.add('stored state', () => store.flush());
  scope.add('stored members', () => membershipStore.flush());
  await takeOver.begin();
  await importLegacyDatabase(
    { dbPrefix, name, universe: ipam?.universe ?? null },
    { store, random: env.random, log: env.log },
  );
  recordDeletedState(dbPrefix, env.log);
  store.load();
  const checkDatabase = () => checkLegacyDatabase(dbPrefix, store, !takeOver.isPending);
  const legacyProblem = new OwnedFact(await checkDatabase());
  const isUnchecked = (): boolean => legacyProblem.value?.severity === 'unknown';
  env.scheduler.everyWhile(isUnchecked, RETRY_MS, 'the Weave Net 2 database', async () => {
    legacyProblem.value = await checkDatabase();
  });
  env.health.watch(() =>
    legacyProblem.value && findLegacyDatabase(dbPrefix) ? legacyProblem.value : null,
  );
  env.health.watch(() => findDamagedStateFiles(dbPrefix));
  if (!takeOver.isPending) await adoptJoinedPeerName(dbPrefix, store);
  assertNoPeerNameConflict(name, store.state.nameConflict, formatResetCommand(dbPrefix));
  if (!hasPassword) assertNoSavedRules(store.state, formatResetCommand(dbPrefix));
}

/**
 * Inspects the host without changing it, and returns the context with the host network added.
 * @throws {WeaveError} If the allocation range overlaps a network that the host already uses.
 */
export async function inspectHost(context: RouterContext) {
  const { config } = context;
  const { ipam, procPath, engineSockets } = config;
  const engines = createContainerEngines(
    engineSockets,
    config.kubernetes === null ? undefined : () => listPodNamesBySandboxId(procPath),
  );
  const found = addHostNetwork(context, engines, (bridgeMac) => chooseName(context, bridgeMac));
  if (ipam !== null)
    await checkRangeOverlap(
      ipam,
      found.host,
      config.kubernetes !== null,
      context.store.state.range === null,
    );
  return found;
}

function chooseName({ config, store, env }: RouterContext, bridgeMac: Mac | null): PeerName {
  const { name: configuredName, hostRoot, nickname } = config;
  const { name, source } = choosePeerName(
    {
      configuredName,
      bridgeMac: bridgeMac === null ? null : formatMac(bridgeMac),
      storedName: store.state.peerName,
      systemIds: readSystemIds(hostRoot),
    },
    env.random,
  );
  env.log.info('using peer name', { peer: formatPeerName(name), nickname, source });
  return name;
}

/** Returns the checks that the new settings must pass before they replace a running router. */
export function createTakeOverChecks(context: RouterContext & HostContext): TakeOverChecks {
  let probeOptions: HandshakeProbeOptions | null = null;
  return {
    findCutConnections: (running) => findCutConnections(context, running),
    dryRun: () => tryDryRun(context),
    // The node list is not a setting that could be wrong, and its nodes may all be behind NAT.
    newPeers: () => (context.kubernetes?.connectsToNodes ? [] : newPeers(context)),
    hasNewHandshakeSettings: () => hasNewHandshakeSettings(context),
    probePeer: (address) => {
      probeOptions ??= buildProbeOptions(context);
      return probeHandshake(address, probeOptions, context.env);
    },
  };
}

/**
 * Tests the new settings by starting a temporary, isolated router. Returns null if that router
 * becomes ready. Otherwise returns a message that explains the failure.
 */
async function tryDryRun(context: RouterContext & HostContext): Promise<string | null> {
  const { bridge, dbPrefix, socketPath } = context.config;
  if (readBridgeMac(bridge, context.hostDeps) === null) {
    return `the bridge ${bridge} is not in this process's network namespace; run the new router in the host's namespace`;
  }
  if (isUnprivilegedRelay()) {
    context.env.log.info('skipping the dry run, which needs CAP_SYS_ADMIN');
    return null;
  }
  const { dryRunRouter } = await import('./upgrade/dry-run.ts');
  return await dryRunRouter({
    dbPrefix,
    socketPath: socketPath ?? '',
    args: context.args,
    password: context.membershipStore.configuredPassword,
    env: context.processEnv,
  });
}

/**
 * Returns the configured peers if they differ from the peers that the running router was configured
 * with. Returns an empty list if this process will reuse the running router's peers.
 */
function newPeers({ config, store }: RouterContext): readonly string[] {
  const { peers: given, resume: shouldResume } = config;
  const stored = { given: store.state.configuredTargets, targets: store.state.targets };
  return shouldReuseStoredPeers({ given, shouldResume, stored }) ? [] : given;
}

/** Compares this process's settings with those that the running router has saved. */
function hasNewHandshakeSettings({ config, store, membershipStore }: RouterContext): boolean {
  const settings = formatHandshakeSettings(config, membershipStore.isEncrypted);
  const previous = store.state.handshakeSettings ?? settings;
  return previous !== settings || membershipStore.peekCredentials()?.isNew === true;
}

function buildProbeOptions({ config, membershipStore }: RouterContext): HandshakeProbeOptions {
  const password = membershipStore.peekCredentials();
  return {
    minVersion: chooseMinProtocolVersion(config, password?.psk ?? null),
    maxVersion: config.maxProtocolVersion,
    sourceAddresses: config.host,
    password,
    extraFeatures: buildHandshakeFeatures(config),
    // The probe normally checks that the peer supports one of the configured ciphers. Skip that
    // check if traffic may be unencrypted anyway: without a password, or within trusted subnets.
    ciphers: password !== null && config.trustedSubnets.length === 0 ? config.ciphers : null,
  };
}
