# What one command gives.
{}
