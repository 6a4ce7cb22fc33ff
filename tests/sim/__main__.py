"""`python -m tests.sim`: loads the simulator's build of the C core, and then runs command_line.py."""

from tests.sim import mutant

if __name__ == "__main__":
    mutant.load()
    from tests.sim.command_line import main

    main()
