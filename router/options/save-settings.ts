/**
 * Merges the options of `weave launch` into the text of the configuration file, which the CLI then
 * saves for the next start. Existing comments and other settings are preserved.
 */
import { loadYaml, parseConfigDocument, readConfigValue } from '../../lib/api/io/config-file.ts';
import type { OptionValuesAndPeers } from '../../lib/core/option-spec.ts';
import { COMMAND_LINE_ONLY_OPTIONS } from './option-sources.ts';

/**
 * The YAML comment appended to each setting that `weave launch` saves. `weave reset` removes the
 * lines that have this comment.
 */
const LAUNCH_COMMENT = ' set by weave launch';

/**
 * Returns the configuration file's contents with the given settings merged in.
 * @param yamlText The current contents, which must be valid. It is empty if there is no file.
 */
export function mergeSettingsIntoYaml(
  yamlText: string,
  { settings, peers }: Pick<OptionValuesAndPeers, 'settings' | 'peers'>,
): string {
  const yaml = loadYaml();
  const parsed = parseConfigDocument(yamlText);
  // A file without settings parses to null, so create a mapping and keep the comments.
  const document = yaml.isMap(parsed.contents) ? parsed : parseConfigDocument('{}');
  // `weave reset` removes whole lines, so each setting needs its own.
  if (yaml.isMap(document.contents)) document.contents.flow = false;
  if (document !== parsed) {
    const { commentBefore, contents, comment } = parsed;
    const comments = [commentBefore, contents?.commentBefore, contents?.comment, comment];
    document.commentBefore = comments.filter(Boolean).join('\n') || null;
  }
  let isSame = true;
  const set = (name: string, value: string | boolean | string[]): void => {
    if (readConfigValue(document, name) === String(value)) return;
    isSame = false;
    const node = document.createNode(value, { flow: true });
    node.comment = LAUNCH_COMMENT;
    document.set(name, node);
  };
  for (const { option, value } of settings) {
    const isTransient = option === 'resume' || option in COMMAND_LINE_ONLY_OPTIONS;
    if (!isTransient) set(option, plain(value));
  }
  // The configuration file does not allow a `password` key. An empty `password-file` disables
  // encryption, as `--password=` does.
  if (settings.some(({ option, value }) => option === 'password' && value === ''))
    set('password-file', '');
  // Without new peers, those in the file are kept.
  if (peers.length > 0) set('peers', [...peers]);
  return isSame ? yamlText : document.toString({ lineWidth: 0, flowCollectionPadding: false });
}

const plain = (value: string): string | boolean =>
  value === 'true' || value === 'false' ? value === 'true' : value;
