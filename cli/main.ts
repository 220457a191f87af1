/** Runs the CLI with the real process, host and HTTP transport. */

import { createHttpTransport } from '../lib/api/io/http-transport.ts';
import { listCandidateApiAddresses } from '../lib/api/router-address.ts';
import { readTextOrNull } from '../lib/core/io/tolerant-read.ts';
import { trimArguments, trimVariables } from '../lib/core/pasted-text.ts';
import { setPodState } from '../lib/core/pod-advice.ts';
import { createHostActions } from './io/create-host-actions.ts';
import { runCli } from './run.ts';

// Create files as world-readable, even if root has a stricter umask. Code that writes secrets sets
// a restrictive file mode explicitly.
process.umask(0o022);
// Exit quietly if a reader such as `head` closes the pipe early. A command that has not finished
// exits with 141, like a process that SIGPIPE has killed.
process.stdout.on('error', (error: NodeJS.ErrnoException) => {
  if (error.code !== 'EPIPE') {
    process.stderr.write(`weave: cannot write to standard output: ${error.message}\n`);
    process.exit(1);
  }
  // A command that has written its last line sets its exit code before the loop's next turn.
  setImmediate(() => process.exit(process.exitCode ?? 141));
});
// Only the Weave Net pod has this file. See features/kubernetes/node/pod-volume.ts.
setPodState(readTextOrNull('/run/ready/weave')?.split('\n')[1]);

const env = trimVariables(process.env);
process.exitCode = await runCli(trimArguments(process.argv.slice(2)), {
  connect: (endpoint, httpAddress) =>
    createHttpTransport(listCandidateApiAddresses(endpoint, env, httpAddress)),
  host: createHostActions(),
  env,
  stdout: (text) => process.stdout.write(text),
  stderr: (text) => process.stderr.write(text),
});
