/**
 * The entry point of the `weaver` daemon. It reads the options, starts the router and stops it on a
 * signal.
 */
import { hostname } from 'node:os';
import { type KubernetesNode, prepareKubernetes } from '../features/kubernetes/index.js';
import { DEFAULT_DB_PREFIX } from '../lib/api/default-addresses-and-paths.js';
import { hasStoredMembership, readPendingJoin } from '../lib/api/join/io/pending-join.js';
import type { LaunchPlan, RequestedSettings } from '../lib/api/settings-endpoint.js';
import { systemClock } from '../lib/core/clock.js';
import { errorCode, WeaveError } from '../lib/core/errors.js';
import { HealthTracker } from '../lib/core/health-tracker.js';
import { readPackageVersion } from '../lib/core/io/package-file.js';
import { findUnmetRouterRequirement } from '../lib/core/io/router-requirements.js';
import { Scheduler } from '../lib/core/io/scheduler.js';
import { type Logger, SwitchableLogger, silentLogger } from '../lib/core/log.js';
import { formatPeerName, type PeerName } from '../lib/core/peer-name.js';
import { disableCoreDumps } from '../lib/sys/core-dumps.js';
import { LogFile } from '../lib/sys/log-file.js';
import { systemRandom } from '../lib/sys/random.js';
import { concealSecrets, type UnredactedArgsAndEnv } from './options/conceal-secrets.js';
import { describeOptions } from './options/describe-options.js';
import { readLocalFile } from './options/read-local-file.js';
import {
  type LoadedConfig,
  parseStartupAction,
  type RouterConfig,
  type StartupAction,
} from './options/router-config.js';
import { choosePeerName } from './peers/choose-peer-name.js';
import { ensureNetworkPassword } from './peers/ensure-network-password.js';
import { readSystemIds } from './peers/system-ids.js';
import { ConfigReloader } from './process/config-reloader.js';
import { createLogger } from './process/create-logger.js';
import { describeStartFailure } from './process/describe-start-failure.js';
import { ExitReasonRecorder } from './process/exit-reason-recorder.js';
import { applyMemorySettings } from './process/memory-settings.js';
import { handleSignals } from './process/signals.js';
import { writeToStandardError } from './process/standard-error.js';
import { raiseControlThreadPriority } from './process/thread-priority.js';
import type { Router } from './router.js';
import { checkStateFiles } from './state/check-state-files.js';
import { createInstallationFeature, isRunByService } from './upgrade/installation-feature.js';
import { SuccessorProcess } from './upgrade/successor-process.js';

/** The exit code that is used when a new router process has taken over from this one. */
const HANDED_OVER_EXIT_CODE = 4;
/**
 * The shutdown timeout. The process exits after this time even if the shutdown has not finished.
 */
const STOP_TIMEOUT_MS = 10_000;

async function run(first: LoadedConfig): Promise<void> {
  process.umask(0o077);
  const logFile = LogFile.ofThisProcess();
  const log = new SwitchableLogger(createLog(first.config));
  const health = new HealthTracker({ clock: systemClock, log });
  // Install the SIGHUP handler early. Startup takes a second or two, and an unhandled SIGHUP would
  // kill the process.
  let hasHungUp = false;
  let hangUp = (): void => {
    hasHungUp = true;
  };
  process.on('SIGHUP', () => hangUp());
  log.info('starting', { version, options: first.optionsForLog });
  // Check that this host can run a router before writing any files, so that a failed start leaves
  // nothing behind.
  const unmet = findUnmetRouterRequirement();
  if (unmet !== null) {
    log.error('failed to start the router', { code: 'requirement-unmet', error: unmet });
    process.exit(1);
  }
  const exitReason = new ExitReasonRecorder(first.config.dbPrefix);
  applyMemorySettings();
  raiseControlThreadPriority(log);
  let node: KubernetesNode | null = null;
  let router: Router | null = null;
  const end = (code: number, why: string | null = null): void => {
    const exit = (): void => {
      exitReason.recordExit(why);
      process.exit(code);
    };
    setTimeout(exit, STOP_TIMEOUT_MS).unref();
    void (router?.stop() ?? Promise.resolve()).then(exit);
  };
  const failToStart = (error: unknown): void => {
    const text = describeStartFailure(error, first.config);
    log.error('failed to start the router', { code: errorCode(error), error: text });
    exitReason.recordExit(text);
    process.exit(1);
  };
  handleSignals(log, end, async () => await node?.waitForReplacement());
  try {
    checkStateFiles(first.config.dbPrefix, log);
    exitReason.recordStarting();
    const env = { clock: systemClock, random: systemRandom, log, health };
    node = await prepareKubernetes(first.config, {
      env,
      processEnv: originalArgsAndEnv.env,
      readConfig: (variables) => readWith(variables).config,
      readStoredRange: async () =>
        (await import('./state/legacy/import-database.js')).readStoredRange(first.config, env),
    });
    const read = node === null ? first : readWith(node.environmentVariables);
    const loaded = ensureNetworkPassword(read, systemRandom);
    for (const warning of loaded.warnings) log.warn(warning);
    // Import the router lazily, so that --help and --check-config stay fast.
    const { Router } = await import('./router.js');
    const successor = new SuccessorProcess({
      programPath: process.argv[1] ?? '',
      originalArgsAndEnv,
      runningVersion: version,
      log,
      readInstalledVersion: () => readPackageVersion(import.meta.url),
    });
    const installation = createInstallationFeature(loaded, {
      runningVersion: version,
      successor,
      readConfig,
      readSavedConfig: () => parseConfig({ argv: [], env: {} }),
    });
    let isHandingOver = false;
    const handOver = async (): Promise<void> => {
      isHandingOver = true;
      log.info('stopping the router so that a new router process can take over');
      node?.handOver();
      // If a router outside the service takes over, systemd must not restart the service, which
      // would take the host back with its own settings.
      const isLeavingService = successor.pid === null && isRunByService();
      // Clear the exit reason now, because the file belongs to the successor from here on.
      exitReason.recordExit(null);
      const exit = (): void => {
        // Report the new PID as late as possible. systemd cannot see the successor exit while it is
        // a child of this process, and would not restart the service.
        const pid = successor.handleTakeOver();
        if (pid !== null) started.notifyReplacedBy(pid);
        process.exit(isLeavingService ? 0 : HANDED_OVER_EXIT_CODE);
      };
      const timeout = setTimeout(exit, STOP_TIMEOUT_MS);
      const hasSuccessorDied = await started.handOver();
      // In Kubernetes, the restarted container takes the node back
      // (features/kubernetes/node/standby-failover-monitor.ts).
      if (!hasSuccessorDied || node !== null) return exit();
      clearTimeout(timeout);
      log.error('the new router process died during the take-over; restarting the current router');
      await started.resume();
      isHandingOver = false;
      log.info('ready');
      exitReason.recordRunning();
    };
    const started = new Router(loaded, {
      log,
      random: systemRandom,
      version,
      processEnv: originalArgsAndEnv.env,
      kubernetes: node,
      installation: node === null ? installation : null,
      onExit: (failure) => {
        if (failure === null) log.info('stopping the router as requested through the control API');
        else
          log.error('stopping the router because an essential component has failed', {
            code: 'part-lost',
            error: failure,
          });
        end(failure === null ? 0 : 1, failure);
      },
      onHandOver: () => {
        if (!isHandingOver) handOver().catch(failToStart);
      },
      describeOptions: () => ({
        options: describeOptions(reload.options),
        hasSuccessor: successor.pid !== null,
      }),
      health,
    });
    router = started;
    const reload: ConfigReloader = new ConfigReloader(loaded, {
      readConfig,
      log,
      health,
      startSuccessor: () => successor.start(),
      applyLogOptions: (changed) => {
        log.target = createLog(changed);
      },
      router: started,
    });
    hangUp = () => {
      logFile.reopen(log);
      if (isHandingOver) successor.requestReload();
      else if (!successor.startIfUpgraded()) void reload.reload();
    };
    if (hasHungUp) hangUp();
    await started.start();
    log.info('ready');
    exitReason.recordRunning();
    reload.enableReloads();
  } catch (error) {
    failToStart(error);
  }
}

/**
 * Parses the configuration again, this time including environment variables that were obtained from
 * the Kubernetes cluster.
 * @throws {WeaveError} With code `config-invalid` if the resulting configuration is invalid.
 */
function readWith(variables: typeof clusterVariables): LoadedConfig {
  clusterVariables = variables;
  const request = readConfig();
  if (request.kind === 'run') return request.loaded;
  throw new WeaveError('config-invalid', request.kind === 'exit' ? request.stderr.trim() : '');
}

const createLog = ({ logLevel, logFormat }: RouterConfig): Logger =>
  createLogger(
    { level: logLevel, format: logFormat },
    { clock: systemClock, write: writeToStandardError },
  );

/** Returns the peer name that a router would use with this configuration. Nothing is modified. */
async function findPeerName({ config }: LoadedConfig): Promise<PeerName> {
  const { dbPrefix } = config;
  const health = new HealthTracker({ clock: systemClock, log: silentLogger });
  const { StateStore } = await import('./state/state-store.js');
  const { peerName } = new StateStore(config, { log: silentLogger, health }).readFromDisk();
  const { name } = choosePeerName(
    {
      configuredName: config.name,
      bridgeMac: bridgeMac(config.bridge),
      storedName: readPendingJoin(dbPrefix)?.name ?? peerName,
      systemIds: readSystemIds(config.hostRoot),
    },
    systemRandom,
  );
  return name;
}

/** Describes the router that this configuration would start. Nothing is modified. */
async function describeRequest(loaded: LoadedConfig, plan: LaunchPlan): Promise<RequestedSettings> {
  const { config, password, passwordFile, givenOptions } = loaded;
  const { dbPrefix, nickname, peers } = config;
  const name = await findPeerName(loaded);
  const { MembershipStore } = await import('../features/membership/index.js');
  const base = { clock: systemClock, random: systemRandom, log: silentLogger };
  const health = new HealthTracker(base);
  const env = { ...base, health, scheduler: new Scheduler(health) };
  const store = new MembershipStore({ dbPrefix, password, passwordFile }, env);
  return {
    ...plan,
    ...store.describe(store.peekMembers(name)),
    options: describeOptions(loaded.options),
    givenOptions,
    peers,
    name: formatPeerName(name),
    isNameConfigured: config.name !== null,
    nickname,
    dbPrefix,
  };
}

function bridgeMac(bridge: string): string | null {
  const reading = readLocalFile(`/sys/class/net/${bridge}/address`);
  return reading.ok ? reading.text.trim() : null;
}

const version = readPackageVersion(import.meta.url);
const originalArgsAndEnv = concealSecrets('weaver');
/** Environment variables that were read from the Kubernetes cluster. They contain secrets. */
let clusterVariables: UnredactedArgsAndEnv['env'] = {};
const readConfig = (): StartupAction =>
  parseConfig({ ...originalArgsAndEnv, env: { ...originalArgsAndEnv.env, ...clusterVariables } });
const parseConfig = (given: UnredactedArgsAndEnv): StartupAction =>
  parseStartupAction({
    ...given,
    readFile: readLocalFile,
    hasMembership: hasStoredMembership,
    hostName: hostname(),
    version,
  });

async function main(): Promise<void> {
  // A core dump would contain the password and the keys.
  disableCoreDumps();
  const request = readConfig();
  switch (request.kind) {
    case 'exit':
      process.stdout.write(request.stdout);
      writeToStandardError(request.stderr, request.code === 0 ? 'info' : 'error');
      process.exitCode = request.code;
      // Save the configuration error on disk, so that `weave doctor` can explain why the router is
      // not running. `--check-config` is only a dry run, so its errors are not saved.
      if (request.code !== 0 && !originalArgsAndEnv.argv.includes('--check-config')) {
        new ExitReasonRecorder(DEFAULT_DB_PREFIX).recordExit(request.stderr.trim());
      }
      return;
    case 'print-peer-name':
      process.stdout.write(`${formatPeerName(await findPeerName(request.loaded))}\n`);
      return;
    case 'print-identity':
      process.stdout.write(
        `${JSON.stringify(await describeRequest(request.loaded, request.plan))}\n`,
      );
      return;
    case 'run':
      return run(request.loaded);
  }
}

void main();
