// Prints one line for each step of a program: its result, or its error.
module.exports = async function step(name, run) {
  try {
    console.log(`${name}: ${JSON.stringify(await run())}`);
  } catch (error) {
    console.log(`${name}: FAILED ${JSON.stringify([error.message, error.sql ?? error.query])}`);
  }
};
