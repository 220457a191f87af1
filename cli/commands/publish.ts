/** `weave publish` leads a port of a public server to another host, and lists or removes that. */
import { PublicationEndpoints } from '../../lib/api/allow-and-route-endpoints.ts';
import { formatPublication } from '../../lib/api/status-report.ts';
import { flag, optional } from '../argument-types.ts';
import { defineChangeCommand, EXIT_CODES } from '../command-interface.ts';

export const publish = defineChangeCommand({
  command: 'publish [FROM] [TO]',
  describe: "lead a server's public port to another host or a container",
  builder: (yargs) =>
    yargs
      .positional('FROM', optional('SERVER:PORT, with /udp for UDP, or FIRST-LAST for a range'))
      .positional('TO', optional('HOST:PORT or CONTAINER:PORT'))
      .option('remove', flag('remove the publication of FROM, which ends its connections'))
      .check(({ FROM, TO, remove }) =>
        (remove ? FROM !== undefined : (FROM === undefined) === (TO === undefined))
          ? true
          : 'give both ends, such as server:25 home:25, or only the first with --remove',
      ),
  resultFields: ['publications', 'result', 'rule'],
  async handler({ context: { router }, setExitCode, FROM: from, TO: to, remove }) {
    const action = remove ? 'remove' : 'add';
    const {
      changed = false,
      isInForce = true,
      result = null,
      rule = null,
    } = from === undefined
      ? {}
      : await router.call(PublicationEndpoints.change, { from, to, action });
    const { publications = [] } = await router.report();
    if (remove && !isInForce) setExitCode(EXIT_CODES.failed);
    else if (result?.severity === 'fault' || result?.severity === 'warning')
      setExitCode(EXIT_CODES.notWorking);
    const ruleNote = `Removed its rule '${rule}'.`;
    const lines =
      result !== null
        ? [`${result.message}.`, ...(result.fix === null ? [] : [`  -> ${result.fix.text}`])]
        : remove
          ? [`${from} is no longer published.`]
          : publications.map(formatPublication);
    const text = `${[...(rule === null ? [] : [ruleNote]), ...lines].join('\n') || 'No ports are published.'}\n`;
    return { changed, text, fields: { publications, result, rule } };
  },
});
