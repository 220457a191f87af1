/**
 * Gives downloads access to the test machine's network. Test files otherwise run in an isolated
 * network namespace.
 */

/** Environment variable that holds the file descriptor of the machine's network namespace. */
const NETWORK_VARIABLE = 'WEAVE_TEST_OUTER_NETWORK';
/** Environment variable that preserves the value of `NODE_EXTRA_CA_CERTS`. */
const CERTIFICATES_VARIABLE = 'WEAVE_TEST_OUTER_CA_CERTS';

/**
 * Keeps `NODE_EXTRA_CA_CERTS` for downloads only, because it adds 0.25 s of CPU time to every Node
 * 20 start and tests start hundreds of processes.
 */
export function setCertificatesAside(): void {
  const certificates = process.env['NODE_EXTRA_CA_CERTS'];
  if (certificates !== undefined) process.env[CERTIFICATES_VARIABLE] = certificates;
  delete process.env['NODE_EXTRA_CA_CERTS'];
}

/**
 * Returns the environment in which an isolated test file starts.
 * @param network File descriptor of the machine's network namespace, which the test file inherits.
 */
export function withOuterNetwork(env: NodeJS.ProcessEnv, network: number): NodeJS.ProcessEnv {
  return { ...env, [NETWORK_VARIABLE]: String(network) };
}

/** Wraps a command so that it runs in the test machine's network namespace. */
export function inOuterNetwork(argv: readonly string[]): string[] {
  const network = process.env[NETWORK_VARIABLE];
  const certificates = process.env[CERTIFICATES_VARIABLE];
  return [
    ...(network === undefined ? [] : ['nsenter', `--net=/proc/${process.pid}/fd/${network}`]),
    ...(certificates === undefined ? [] : ['env', `NODE_EXTRA_CA_CERTS=${certificates}`]),
    ...argv,
  ];
}
