/** Connects take-over.ts to this router's settings, for the rehearsal and the trial connections. */
import { parseNetworkPassword } from '../../core/crypto/network-password.js';
import type { Host } from '../../host/index.js';
import { callOnTrial, type TrialOptions } from '../../mesh/io/trial-call.js';
import { continuesLastRun } from '../peers/choose-start-targets.js';
import { sharedFeatures } from '../peers/peering.js';
import type { RouterDeps, RunContext } from '../run-context.js';
import { TakeOver } from './take-over.js';

/** The run that is starting. Both fields change before the trial, so they are read on demand. */
interface StartingRun {
  readonly context: RunContext;
  readonly host: Pick<Host, 'hasBridge'> | null;
}

export function createTakeOver(run: StartingRun, processEnv: RouterDeps['processEnv']): TakeOver {
  const { config, env } = run.context;
  return new TakeOver(config, {
    env,
    rehearse: () => rehearseRun(run, processEnv),
    newPeers: () => newPeers(run.context),
    call: (address) => callOnTrial(address, trialOptions(run.context), { random: env.random }),
  });
}

/** Returns the reason why this router would fail to start, or null if the rehearsal succeeds. */
async function rehearseRun(
  { context, host }: StartingRun,
  processEnv: RouterDeps['processEnv'],
): Promise<string | null> {
  const { bridge, dbPrefix, socketPath } = context.config;
  if (host === null || !host.hasBridge()) {
    return `its bridge ${bridge} is not on the network of this process, which has to be the host's`;
  }
  const { rehearse } = await import('./rehearsal.js');
  return await rehearse({
    dbPrefix,
    socketPath: socketPath ?? '',
    words: context.words,
    password: context.members.password,
    env: processEnv,
  });
}

/** Returns the configured peers, or none if this run continues with the old router's targets. */
function newPeers({ config, store }: RunContext): readonly string[] {
  const { peers: given, resume } = config;
  const stored = { given: store.state.givenTargets, targets: store.state.targets };
  return continuesLastRun({ given, resume, stored }) ? [] : given;
}

function trialOptions({ config, members }: RunContext): TrialOptions {
  const password = members.password && parseNetworkPassword(members.password);
  return {
    minVersion: config.minProtocolVersion,
    maxVersion: config.maxProtocolVersion,
    addresses: config.host,
    password,
    extraFeatures: sharedFeatures(config),
    // Traffic between trusted subnets is not encrypted.
    ciphers: password !== null && config.trustedSubnets.length === 0 ? config.ciphers : null,
  };
}
