// The parts of jsdiff that kvnode/ui/diff.js uses.
export { diffArrays, diffWordsWithSpace } from "diff";
