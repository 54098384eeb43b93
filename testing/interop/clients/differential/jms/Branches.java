import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonPrimitive;
import jakarta.jms.Connection;
import jakarta.jms.JMSException;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.TreeSet;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/** The transaction manager of one script. It skips the steps that the XA specification forbids a manager. */
final class Branches {
    /** What differs between the clients. */
    interface Provider {
        Xid newXid(byte[] globalId, byte[] qualifier);

        XAResource newResource(Connection connection) throws JMSException;
    }

    private enum State { ACTIVE, SUSPENDED, ENDED, FAILED, PREPARED }

    private static final class Branch {
        private Xid xid;
        private State state;
        private Connection connection;
        /** The resource that has worked in the branch most recently. */
        private XAResource worker;
        private boolean hasWork;
    }

    private final Provider provider;
    private final byte[] globalId;
    private final Map<String, Branch> branches = new TreeMap<>();

    Branches(String script, Provider provider) {
        this.provider = provider;
        globalId = script.getBytes(StandardCharsets.UTF_8);
    }

    JsonElement run(Step step, Connection connection, XAResource resource) throws XAException {
        switch (step.text("do")) {
            case "xa-start" -> start(step.text("branch"), connection, resource);
            case "xa-suspend" -> end(step.find("branch", branches), resource, XAResource.TMSUSPEND, State.SUSPENDED);
            case "xa-end" -> end(step.find("branch", branches), resource, XAResource.TMSUCCESS, State.ENDED);
            case "xa-fail" -> end(step.find("branch", branches), resource, XAResource.TMFAIL, State.FAILED);
            case "xa-prepare" -> {
                return prepare(step, resource);
            }
            case "xa-commit" -> commit(step, resource);
            case "xa-rollback" -> rollBack(step, resource);
            case "xa-recover" -> {
                return recover(resource);
            }
            default -> throw new IllegalArgumentException("unknown step " + step.fields());
        }
        return Observe.OK;
    }

    /** Records that the session of this resource has sent or received a message. */
    void noteWork(XAResource resource) {
        for (Branch branch : branches.values()) {
            branch.hasWork |= branch.worker == resource && branch.state == State.ACTIVE;
        }
    }

    /** Starts a new branch, resumes a suspended one, or joins one that has ended. */
    private void start(String name, Connection connection, XAResource resource) throws XAException {
        for (Branch other : branches.values()) {
            Step.skipUnless(other.worker != resource || other.state != State.ACTIVE);
        }

        Branch branch = branches.get(name);
        if (branch == null) {
            branch = new Branch();
            branch.xid = provider.newXid(globalId, name.getBytes(StandardCharsets.UTF_8));
            branch.connection = connection;
            resource.start(branch.xid, XAResource.TMNOFLAGS);
            branches.put(name, branch);
        } else if (branch.state == State.SUSPENDED) {
            Step.skipUnless(branch.worker == resource);
            resource.start(branch.xid, XAResource.TMRESUME);
        } else {
            Step.skipUnless(branch.state == State.ENDED && branch.connection == connection);
            resource.start(branch.xid, XAResource.TMJOIN);
        }

        branch.state = State.ACTIVE;
        branch.worker = resource;
    }

    private static void end(Branch branch, XAResource resource, int flag, State next) throws XAException {
        Step.skipUnless(branch.state == State.ACTIVE && branch.worker == resource);

        branch.state = State.FAILED;
        resource.end(branch.xid, flag);
        branch.state = next;
    }

    /** Skips a branch without work, for which only Packhorse votes read-only. */
    private JsonElement prepare(Step step, XAResource resource) throws XAException {
        Branch branch = step.find("branch", branches);
        Step.skipUnless(branch.state == State.ENDED && branch.hasWork);

        // Any result but XA_OK ends the branch.
        branches.remove(step.text("branch"));
        if (resource.prepare(branch.xid) != XAResource.XA_OK) {
            return new JsonPrimitive("read-only");
        }

        branch.state = State.PREPARED;
        branches.put(step.text("branch"), branch);
        return Observe.OK;
    }

    private void commit(Step step, XAResource resource) throws XAException {
        Branch branch = step.find("branch", branches);
        Step.skipUnless(branch.state == State.ENDED || branch.state == State.PREPARED);

        branches.remove(step.text("branch"));
        resource.commit(branch.xid, branch.state == State.ENDED);
    }

    private void rollBack(Step step, XAResource resource) throws XAException {
        Branch branch = step.find("branch", branches);
        Step.skipUnless(branch.state != State.ACTIVE && branch.state != State.SUSPENDED);

        branches.remove(step.text("branch"));
        resource.rollback(branch.xid);
    }

    /** Returns the names of this script's prepared branches. */
    private JsonArray recover(XAResource resource) throws XAException {
        TreeSet<String> names = new TreeSet<>();
        for (Xid xid : resource.recover(XAResource.TMSTARTRSCAN)) {
            if (Arrays.equals(xid.getGlobalTransactionId(), globalId)) {
                names.add(new String(xid.getBranchQualifier(), StandardCharsets.UTF_8));
            }
        }

        JsonArray seen = new JsonArray();
        names.forEach(seen::add);
        return seen;
    }

    /** Ends the resource's work before its session closes, as an application server does. */
    void delist(XAResource resource) throws XAException {
        for (Branch branch : branches.values()) {
            if (branch.worker == resource && branch.state == State.ACTIVE) {
                end(branch, resource, XAResource.TMSUCCESS, State.ENDED);
            }
        }

        for (Branch branch : branches.values()) {
            if (branch.worker == resource && branch.state == State.SUSPENDED) {
                resource.start(branch.xid, XAResource.TMRESUME);
                branch.state = State.ACTIVE;
                end(branch, resource, XAResource.TMSUCCESS, State.ENDED);
            }
        }
    }

    /** Rolls back the unprepared branches of a connection that is about to close, which Artemis would leave to a timeout. */
    void rollBackUnprepared(Connection connection) throws XAException, JMSException {
        for (Branch branch : List.copyOf(branches.values())) {
            if (branch.connection == connection && branch.state != State.PREPARED) {
                branches.values().remove(branch);
                provider.newResource(connection).rollback(branch.xid);
            }
        }
    }

    /** The loss of a connection ends all its branches but the prepared ones. */
    void forgetUnprepared(Connection connection) {
        branches.values().removeIf(branch -> branch.connection == connection && branch.state != State.PREPARED);
    }

    /** Commits the branches that are still in doubt. */
    void commitPrepared(Connection connection) throws XAException, JMSException {
        for (Branch branch : branches.values()) {
            provider.newResource(connection).commit(branch.xid, false);
        }
    }
}
