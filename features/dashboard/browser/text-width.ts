/** Measures and truncates the labels of the map and the matrix. */

const context = document.createElement('canvas').getContext('2d');

export function measureText(text: string, font: string): number {
  if (context === null) return 8 * text.length;
  context.font = font;
  return context.measureText(text).width;
}

/**
 * Truncates text to fit a width in pixels. The middle is removed, because host names often differ
 * only at the end.
 */
export function truncateToWidth(text: string, pixels: number, font: string): string {
  let short = text;
  for (let kept = text.length >> 1; kept > 0 && measureText(short, font) > pixels; kept--) {
    short = `${text.slice(0, kept)}…${text.slice(-kept)}`;
  }
  return short;
}
